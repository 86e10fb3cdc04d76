"""Generate the blocking API, its tests and its driver interface from the asyncio versions.

python scripts/unasync.py            writes runtime/threads, tests/runtime/threads and model/blocking_spi.py
python scripts/unasync.py --check    exits with 1 when a file differs, is left over, or a rule was not used
"""

from __future__ import annotations

import ast
import re
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).parent.parent
PAIRS = (
    ("openmessaging/runtime/aio", "openmessaging/runtime/threads"),
    ("tests/runtime/aio", "tests/runtime/threads"),
)
BY_HAND = {"__init__.py", "primitives.py", "waits.py", "outbox.py", "driver.py", "conftest.py"}
BY_HAND |= {
    "test_primitives.py",
    "test_outbox.py",
    "test_combining.py",
    "test_driver.py",
    "test_cancellation.py",
    "test_loops.py",
    "test_stalling.py",
    "test_waits.py",
}
"""Files that are written separately for each API."""

RULES = (
    (r"\basync def\b", "def"),
    (r"\basync with\b", "with"),
    (r"\basync for\b", "for"),
    (r"\bawait ", ""),
    (r"\basend_waiting\b", "send_waiting"),
    (r"\buntil_async\b", "until"),
    (r"\b__aenter__\b", "__enter__"),
    (r"\b__aexit__\b", "__exit__"),
    (r"\b__aiter__\b", "__iter__"),
    (r"\b__anext__\b", "__next__"),
    (r"\bAsyncIterator\b", "Iterator"),
    (r"\bStopAsyncIteration\b", "StopIteration"),
    (r"\b(openmessaging|tests)\.runtime\.aio\b", r"\1.runtime.threads"),
    (r"\bfrom openmessaging import connect\b", "from openmessaging.blocking import connect"),
)
FIXES = "I,F401,RUF100,SIM117,UP028,C416,D101,D102"  # the last two have no fix, but RUF100 must see them in use
NOTE = "# Generated from {source} by scripts/unasync.py: change that file instead.\n"

SPI, BLOCKING_SPI = "openmessaging/model/spi.py", "openmessaging/model/blocking_spi.py"
ASYNCIO_ONLY = {"DriverFactory", "send_now", "soon"}
SPI_HEAD = '''"""The blocking driver interface: the protocols documented in `openmessaging.model.spi`, without `await`.

A driver implements it if direct calls are worth it, as the embedded store does; other drivers are bridged. All methods
must be thread-safe, and `submit` may call `done` from any thread. Closing a subscription wakes a waiting `fetch`, which
returns an empty list.
"""
# ruff: noqa: D101, D102
'''


def translate(source: str, used: set[str]) -> str:
    """Return the blocking version of a source text, and add the rules that matched to `used`."""
    for pattern, replacement in RULES:
        source, count = re.subn(pattern, replacement, source)
        if count:
            used.add(pattern)
    return source


def blocking_spi(source: str) -> str:
    """Return a module with a `Blocking…` version of each protocol in `source`, without the docstrings."""
    tree = ast.parse(source)
    classes = [node for node in tree.body if isinstance(node, ast.ClassDef) and node.name not in ASYNCIO_ONLY]
    protocols = [node for node in classes if "Protocol" in map(ast.unparse, node.bases)]
    empty = ast.parse("...").body
    for protocol in protocols:
        members = [node for node in protocol.body if not isinstance(node, ast.Expr)]
        protocol.body = [node for node in members if getattr(node, "name", "") not in ASYNCIO_ONLY] or empty
        for member in members:
            if isinstance(member, ast.FunctionDef | ast.AsyncFunctionDef):
                member.body = empty
    text = "\n".join(map(ast.unparse, protocols)).replace("async def", "def").replace("\n\n", "\n")
    text = re.sub(r" \| Awaitable\[.*\]:", ":", text)
    text = re.sub(rf"\b({'|'.join(node.name for node in protocols)})\b", r"Blocking\1", text)

    # Import everything that the source imports or defines; ruff removes the unused names.
    imports = [re.sub(r" as \w+", "", ast.unparse(node)) for node in ast.walk(tree) if isinstance(node, ast.ImportFrom)]
    defined = [node.name for node in classes]
    defined += [ast.unparse(node.targets[0]) for node in tree.body if isinstance(node, ast.Assign)]
    return "\n".join([SPI_HEAD, *imports, f"from openmessaging.model.spi import {', '.join(defined)}", text])


def formatted(texts: dict[Path, str]) -> dict[Path, str]:
    """Format the texts and sort their imports, all in one run of ruff."""
    with tempfile.TemporaryDirectory() as folder:
        copies = {path: folder / path.relative_to(ROOT) for path in texts}
        for path, copy in copies.items():
            copy.parent.mkdir(parents=True, exist_ok=True)
            copy.write_text(texts[path])
        for arguments in (["check", "--fix-only", "--unsafe-fixes", "--select", FIXES], ["format"]):
            command = [sys.executable, "-m", "ruff", *arguments, "-q", "--no-cache", "--config=pyproject.toml", folder]
            subprocess.run(command, check=True, cwd=ROOT)  # noqa: S603 - a fixed command
        return {path: copy.read_text() for path, copy in copies.items()}


def modules(folder: Path) -> dict[Path, Path]:
    """The files that have a generated version, or are one, by their path within the folder."""
    return {path.relative_to(folder): path for path in folder.rglob("*.py") if path.name not in BY_HAND}


def main() -> int:
    """Generate, or compare with `--check`; return the exit code."""
    check = "--check" in sys.argv[1:]
    used: set[str] = set()
    wrong: list[str] = []
    texts = {ROOT / BLOCKING_SPI: NOTE.format(source=SPI) + blocking_spi((ROOT / SPI).read_text())}
    for source_name, target_name in PAIRS:
        source_folder, target_folder = ROOT / source_name, ROOT / target_name
        sources = modules(source_folder)
        for name, path in sorted(sources.items()):
            note = NOTE.format(source=path.relative_to(ROOT).as_posix())
            texts[target_folder / name] = note + translate(path.read_text(), used)
        wrong += [
            f"{left.relative_to(ROOT)} has no source"
            for name, left in modules(target_folder).items()
            if name not in sources
        ]
    for target, text in formatted(texts).items():
        if target.exists() and target.read_text() == text:
            continue
        if check:
            wrong.append(f"{target.relative_to(ROOT)} differs from what its source gives")
        else:
            target.write_text(text)
    wrong += [f"the rule {pattern} is not used" for pattern, _ in RULES if pattern not in used]
    print("\n".join(wrong) if wrong else "unasync: as generated", file=sys.stderr if wrong else sys.stdout)
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
