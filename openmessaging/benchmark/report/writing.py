"""The files of a report: the work of `oms bench report`."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path

from openmessaging.benchmark.report import html, markdown, rates_csv
from openmessaging.benchmark.report.content import Report
from openmessaging.benchmark.results.result import Result
from openmessaging.benchmark.results.series import read_series, series_of
from openmessaging.model.errors import bad_argument


def write_report(results: str | os.PathLike[str] | Result | Sequence[Result], output: str | os.PathLike[str]) -> Path:
    """Write report.html, report.md and results.csv into a directory.

    Args:
        results: The results, or their directory, file or glob pattern. Ratios in the report are relative to the system
            that is listed first or ran first.
        output: The directory. It is created if it does not exist.

    Returns:
        The path of report.html.

    Raises:
        OMSRuntimeException: There is no result, or the directory is not writable (`ErrorKind.BAD_ARGUMENT`).
    """
    series, skipped = read_series(results) if isinstance(results, str | os.PathLike) else (series_of(results), [])
    if not series:
        raise bad_argument("there is no result to report", next_step="Give what `run` returned")
    report, folder = Report(series, skipped), Path(output)
    texts = {
        "report.html": html.page(report),
        "report.md": markdown.page(report),
        "results.csv": rates_csv.text(series),
    }
    try:
        folder.mkdir(parents=True, exist_ok=True)
        for name, text in texts.items():
            (folder / name).write_text(text, "utf-8", "backslashreplace")
    except OSError as cause:
        reason = f"the report cannot be written to {folder}: {cause.strerror}"
        raise bad_argument(reason, next_step="Name another directory with --output") from None
    return folder / "report.html"
