"""Queues as tables: read them as Arrow batches, query them with SQL, and send tables to them. Needs the extra `sql`."""

from importlib.util import find_spec

from openmessaging.model.errors import unsupported

if not (find_spec("duckdb") and find_spec("pyarrow")):
    raise unsupported(
        "reading queues as tables without DuckDB and PyArrow", next_step='Install it: pip install "openmessaging[sql]"'
    )

from openmessaging.streaming.query import Query, sql
from openmessaging.streaming.scanning import Scan
from openmessaging.streaming.sending import send

__all__ = ["Query", "Scan", "send", "sql"]
