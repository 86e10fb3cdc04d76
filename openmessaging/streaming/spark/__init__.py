"""Queues as a source and sink of Apache Spark, under the format name `openmessaging`. Needs the extra `spark`."""

from typing import Any

from openmessaging.model.errors import unsupported

__all__ = ["register"]


def register(spark: Any) -> None:
    """Make the format `openmessaging` known to a `SparkSession`.

    Spark finds it by itself if this package is installed in the driver's Python when Spark starts.

    Raises OMSUnsupportException without PySpark 4.2 or newer.
    """
    try:
        from openmessaging.streaming.spark.source import OpenMessaging
    except ImportError as cause:
        step = 'Install it: pip install "openmessaging[spark]"'
        raise unsupported("Spark without PySpark 4.2 or newer", next_step=step) from cause
    spark.dataSource.register(OpenMessaging)
