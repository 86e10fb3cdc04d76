"""Stores the manifests and notices that tell readers whether a captured table is complete and up to date.

A *manifest* describes one table in one queue: its columns, the state of its snapshot, and the offsets at which its
messages start. A *notice* is a flag on a whole pipeline, such as "starting" or "failed". Queries and windows read both.
`openmessaging.connectors.manifest` defines their stored form.
"""
