"""Decides whether a job may use the columns of an altered table. Does no I/O.

`Alterations` says which values are unknown or in doubt, as for a query. But a new copy of the table cannot mend a
window that has closed. So a job stops only where a change to its SQL lets it go on, and warns otherwise.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.streaming.capture.alterations import Version
from openmessaging.streaming.capture.present import PresentRows, former_names
from openmessaging.streaming.queries.database import quoted
from openmessaging.streaming.windows.captured.forms import Form, alterations_of, columns_of
from openmessaging.streaming.windows.captured.reading import Reading


class WindowColumns:
    """The columns of one table in a closed window. Its methods raise OMSRuntimeException (`Code.BAD_PARAMETER`) to stop
    the job.

    Args:
        reading: the job.
        history: the forms that the window has seen.
        versions: those of its rows.
        used: the columns that the job expects of the table.
    """

    def __init__(
        self, reading: Reading, history: Sequence[Form], versions: Collection[Version], used: set[str]
    ) -> None:
        self._reading = reading
        self._history = history
        self._table = history[0].table or "the table"
        self._used = set(filter(reading.uses.reads, used))
        self.alterations = alterations_of(history)

        names = [set(columns_of(each)) for each in versions]
        self._in_some_rows = set.union(*names)
        self._in_all_rows = set.intersection(*names)

    def check(self) -> None:
        """Report a changed key, and the used columns that the table does not have."""
        for name in sorted(self._used - self.alterations.columns.keys() - self._in_all_rows):
            self._report_lacking(name, "was renamed or dropped")

        if len({form.key for form in self._history}) > 1:
            self._reading.warn(
                f"has rows from before and after the key of {self._table} was changed, "
                "so one that was updated since may count twice. Check its result against the database"
            )

    def is_present(self, version: Version) -> bool:
        """Return whether the rows of a version differ from the newest at most in columns that the job does not use."""
        present = self.alterations.present
        if present is None or version == present:
            return True

        own = columns_of(version)
        has_same_notes = version._replace(schema=present.schema) == present
        return has_same_notes and all(own.get(name) == self.alterations.columns.get(name) for name in self._used)

    def to_replace(self, version: Version, rows: PresentRows) -> set[str]:
        """Report the problems of some rows of a version, and return the columns that get their new values."""
        own = columns_of(version)
        names = set()
        for name in sorted(self._used & self.alterations.columns.keys()):
            is_unknown = name in rows.unknown
            is_retyped = name in own and own[name] != self.alterations.columns[name]
            if is_unknown and is_retyped:
                self._report_retyped(name, rows.unknown[name])
                continue

            if is_unknown or (name in rows.doubts and name not in own and not self._former(name, version)):
                self._report_lacking(name, rows.unknown.get(name))
            elif name in rows.doubts:
                self._reading.warn(f"reads {self._table}, whose column {name!r} {rows.doubts[name]}")
            names.add(name)

        # A job that names a renamed column in both ways must find each value only once.
        moved = (self._former(name, version) for name in names - rows.unknown.keys() if self._reading.names(name))
        return names | {name for name in moved if name and name not in self.alterations.columns}

    def warn_of_unfit(self) -> None:
        """Warn of rows that stay as they were, because their new values do not fit the job's columns."""
        self._reading.warn(
            f"counts older rows of {self._table} as they were before it was altered, because their new values do "
            "not fit the job's columns. Give schema= the present types"
        )

    def _former(self, name: str, version: Version) -> str | None:
        """Return the name that a column had in a version, if it has been renamed since."""
        present = self.alterations.present
        return former_names(version.migrations, present.migrations).get(name) if present else None

    def _report_lacking(self, name: str, cause: str | None) -> None:
        """Report a column that some rows lack. Without a cause, null may well be their value."""
        reading = self._reading
        is_expected = reading.names(name) or name in self._in_some_rows
        if not is_expected or reading.coalesces(name):
            return

        text = f"has rows of {self._table} without the column {name!r}"
        if cause and name in self._in_some_rows and self._is_in_sql(name):
            step = (
                f"Write coalesce({self._both_names()}) for a renamed column, with both in schema= if you give one, "
                f"or else coalesce({quoted(name)}, VALUE)"
            )
            raise self._refusal(f"{text}, which {cause}", step)

        reading.warn(
            f"{text}, which was renamed, dropped, or added with values that the log lacks. "
            "It counts as null there. Give those rows a value, as with coalesce(OLD, NEW)"
        )

    def _report_retyped(self, name: str, cause: str) -> None:
        if self._is_in_sql(name) and not self._reading.uses.only_casts(name):
            step = f"In a query without *, write {quoted(name)}::TYPE wherever it is used, to convert the older values"
            raise self._refusal(f"reads {self._table}, whose column {name!r} {cause}", step)

        self._reading.warn(
            f"has rows of {self._table} from before the type of {name!r} was changed. "
            "They have their old values, so convert them as ALTER TABLE did"
        )

    def _is_in_sql(self, name: str) -> bool:
        return self._reading.definition.sql is not None and self._reading.names(name)

    def _both_names(self) -> str:
        """Return the old and the new name of a column that seems to be renamed, or else placeholders."""
        old = self._in_some_rows - self.alterations.columns.keys()
        new = self.alterations.columns.keys() - self._in_all_rows
        if len(old) == len(new) == 1:
            return ", ".join(map(quoted, (*old, *new)))
        return "OLD, NEW"

    def _refusal(self, text: str, step: str) -> OMSRuntimeException:
        text = f"window {self._reading.definition.name} {text}"
        return bad_argument(text, next_step=f"{step}; the job goes on from this window", field="sql")
