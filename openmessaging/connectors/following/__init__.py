"""Keeps the copy of a table correct when a filter, a route or a key depends on the values in its rows.

If an update makes a row fail a filter, or sends it to another queue, the copy needs a delete that the source never
sent. This package infers those deletes. It uses these terms:

- The *copy* is what a sink or a query builds from a table's changes.
- A *place* is where a row is in the copy: its queue, its table and its key.
- A *step* is one bound transform, and a *chain* is a list of steps.
- `notes` are the internal extensions of a change, such as `INFERRED` and `UNSURE`. Transforms do not see them.
- A *doubt* is a reported reason why the copy may have outdated rows.
"""
