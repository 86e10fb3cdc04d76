"""Opt-in emulations of the features that a system lacks.

Each is a `layer.Layer` that wraps the driver interface, so it works with any driver. `stack` puts them in order.
"""
