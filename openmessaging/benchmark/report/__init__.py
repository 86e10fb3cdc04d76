"""Reports of results: one HTML page with plots, Markdown, and the Java benchmark's CSV."""

from openmessaging.benchmark.report import markdown
from openmessaging.benchmark.report.content import Cell, Report, Table
from openmessaging.benchmark.report.writing import write_report

__all__ = ["Cell", "Report", "Table", "markdown", "write_report"]
