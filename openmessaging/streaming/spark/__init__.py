"""Queues as a source and sink of Apache Spark, under the format name `openmessaging`. Needs the extra `spark`."""

from typing import Any

from openmessaging.model.errors import unsupported

__all__ = ["register"]


def register(spark: Any) -> None:
    """Register the data source format `openmessaging` with a Spark session.

    You do not need to call this if the package is installed in the Spark driver's Python when Spark starts.

    Args:
        spark: The `SparkSession`.

    Raises:
        OMSUnsupportException: PySpark 4.2 or newer is not installed (`ErrorKind.UNSUPPORTED`).
    """
    try:
        from openmessaging.streaming.spark.source import OpenMessaging
    except ImportError as cause:
        step = 'Install it: pip install "openmessaging[spark]"'
        raise unsupported("Spark without PySpark 4.2 or newer", next_step=step) from cause
    spark.dataSource.register(OpenMessaging)
