"""The module by which Spark finds the format `openmessaging`: it looks for a `DefaultSource` in each `pyspark_*`."""

from contextlib import suppress

from openmessaging.errors import OMSUnsupportException

# Without the extra there is no format. An error here would hide the formats of all other packages too.
with suppress(ImportError, OMSUnsupportException):
    from openmessaging.streaming.spark.source import OpenMessaging as DefaultSource  # noqa: F401
