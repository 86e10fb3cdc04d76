"""Reads the schemas that `oms schema` is given, files or `module:Type`, from the work tree or from a git revision."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
from contextlib import redirect_stdout
from pathlib import Path

from openmessaging.app.loader import find
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.schemas.formats import schema_of
from openmessaging.system.text import decoded

_SUFFIXES = {".avsc": "AVRO", ".json": "JSON", ".proto": "PROTOBUF"}
_IMPORT_SECONDS = 300


def is_type(source: str) -> bool:
    """Whether a source is written `module:Type`."""
    return re.fullmatch(r"\w[\w.]*:[\w.]+", source) is not None and not os.path.exists(source)


def format_of(source: str, given: str | None) -> str:
    """A source's format: JSON for a type; for a file the given one, or that of its suffix."""
    format = "JSON" if is_type(source) else given or _SUFFIXES.get(Path(source).suffix.lower())
    if format is None:
        step = f"Give --format, a file that ends in {', '.join(_SUFFIXES)}, or module:Type"
        raise bad_argument(f"the format of {source} is unknown", next_step=step)
    return format


def read(source: str) -> str:
    """The text of a source's schema."""
    if is_type(source):
        text = _describe(source)
        if text is None:
            raise bad_argument(f"there is no type {source}", next_step="Write module:Type")
        return text
    try:
        return decoded(Path(source).read_bytes(), source)
    except OSError as cause:
        raise bad_argument(f"{source}: {cause.strerror}", next_step="Give a schema file, or module:Type") from cause


def _describe(source: str) -> str | None:
    with redirect_stdout(sys.stderr):  # what the module prints must not mix with --json
        kind = find(*source.split(":"))
    return None if kind is None else schema_of(kind).definition


class Revision:
    """A commit of the git repository around the current directory."""

    def __init__(self, ref: str) -> None:
        self._ref = ref
        self._top = Path.cwd()
        self._top = Path(os.fsdecode(self._git("rev-parse", "--show-toplevel")).rstrip("\n")).resolve()
        self._commit = self._git("rev-parse", "--verify", "--end-of-options", f"{ref}^{{commit}}").decode().strip()

    def read(self, source: str) -> str | None:
        """The text that a source's schema had; None if it did not exist."""
        module = source.partition(":")[0]
        path = Path(str(find(module, "__file__")) if is_type(source) else source).resolve()
        name = path.relative_to(self._top).as_posix() if path.is_relative_to(self._top) else None
        if name is not None and self._git("ls-tree", self._commit, "--", name):
            if is_type(source):
                return self._import(source, path.parents[module.count(".") + (path.stem == "__init__")])
            return decoded(self._git("cat-file", "blob", f"{self._commit}:{name}"), f"{source} at {self._ref}")
        if name is None or not self._git("ls-files", "--cached", "--others", "--exclude-standard", "--", name):
            step = "Name a source that git tracks. For a type, install its package as editable or set PYTHONPATH"
            raise bad_argument(f"{path} is not part of the repository", next_step=step)
        return None

    def _import(self, source: str, root: Path) -> str | None:
        """Describe a type in a child process that imports a copy of the commit instead of the work tree."""
        with tempfile.TemporaryDirectory(prefix="oms-schema-") as folder:
            tree, result, index = Path(folder, "tree", self._top.name), Path(folder, "schema"), f"{folder}/index"
            self._git("read-tree", self._commit, GIT_INDEX_FILE=index)
            self._git("checkout-index", "--all", f"--prefix={tree}/", GIT_INDEX_FILE=index)
            inside = [Path(each) for each in sys.path if Path(each).resolve().is_relative_to(self._top)]
            roots = [tree / os.path.relpath(each.resolve(), self._top) for each in (root, *inside)]
            command = [sys.executable, "-m", __name__, source, str(result), *map(str, roots)]
            step = "Install what that revision imports, or check against a registry"
            try:
                done = subprocess.run(  # noqa: S603 - this module
                    command, stdin=subprocess.DEVNULL, capture_output=True, timeout=_IMPORT_SECONDS, check=False
                )
            except subprocess.TimeoutExpired:
                raise error(
                    Code.REQUEST_TIMEOUT, f"importing {source} at {self._ref} timed out", next_step=step
                ) from None
            if not result.exists():
                why = done.stderr.decode(errors="replace").strip().rpartition("\n")[2].replace(f"{tree}{os.sep}", "")
                raise bad_argument(f"at {self._ref}, {why or 'the import ended the process'}", next_step=step)
            return result.read_text("utf-8") or None

    def _git(self, *arguments: str, **variables: str) -> bytes:
        command = ["git", "--literal-pathspecs", *arguments]
        try:
            done = subprocess.run(command, cwd=self._top, env=os.environ | variables, capture_output=True, check=False)  # noqa: S603
        except OSError as cause:
            raise bad_argument(f"git cannot be run: {cause.strerror}", next_step="Install git") from cause
        if done.returncode:
            step = "Run this in a repository that has the ref; a shallow clone has to fetch it first"
            raise bad_argument(f"--git {self._ref}: {done.stderr.decode(errors='replace').strip()}", next_step=step)
        return done.stdout


if __name__ == "__main__":
    sys.path[:0] = [*sys.argv[3:], os.getcwd()]
    try:
        Path(sys.argv[2]).write_text(_describe(sys.argv[1]) or "", "utf-8")
    except OMSRuntimeException as failure:
        sys.exit(failure.reason)
