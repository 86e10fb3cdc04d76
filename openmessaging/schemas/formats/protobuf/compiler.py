"""Compiles Protobuf definitions with the protoc of grpcio-tools.

protoc runs as a child process, because it cannot be interrupted and writes its errors to the process's stderr. It looks
for imports only among the references and the well-known types, and itself refuses absolute paths and `..`.
"""

from __future__ import annotations

import base64
import importlib
import re
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import grpc_tools
from google.protobuf import descriptor_pb2, descriptor_pool
from google.protobuf.message import DecodeError

from openmessaging.model.errors import Code, error
from openmessaging.schemas.formats.limits import MAX_BYTES, MAX_NAME, invalid, shortened

MAIN = "(definition)"
"""The file name of the definition itself, which no reference can have."""
TIMEOUT = 30.0

_PART = r"[\w@+-][\w@+.-]{0,99}"
_IMPORT_PATH = re.compile(rf"{_PART}(/{_PART}){{0,20}}", re.ASCII)
_DECIMAL = "confluent/type/decimal.proto"
_OLDER_DECIMAL = "confluent/types/decimal.proto"
"""The only name under which older versions of confluent-kafka have that file."""
_TOOLS = Path(grpc_tools.__file__).parent
# `python -m grpc_tools.protoc` would spend most of its time on imports that protoc does not need.
_PROTOC = """
import os, sys
if sys.platform == "linux":
    import resource
    if resource.getrlimit(resource.RLIMIT_DATA)[0] == resource.RLIM_INFINITY:
        resource.setrlimit(resource.RLIMIT_DATA, (1 << 30, 1 << 30))
sys.path.append(sys.argv[1])
from grpc_tools._protoc_compiler import run_main
sys.exit(run_main([os.fsencode(each) for each in sys.argv[1:]]))
"""


def from_base64(definition: str) -> Any:
    """The FileDescriptorProto that a definition holds in base64, or None if it is text."""
    if not re.fullmatch(r"[A-Za-z0-9+/]+={0,2}", definition.strip()):
        return None
    try:
        return descriptor_pb2.FileDescriptorProto.FromString(base64.b64decode(definition))
    except ValueError, DecodeError:
        raise invalid("the definition is neither .proto text nor a FileDescriptorProto in base64") from None


def compile_files(definition: str, references: Mapping[str, str], timeout: float = TIMEOUT) -> tuple[list[Any], Any]:
    """The FileDescriptorProtos of a definition's imports and, last, its own; and a descriptor pool of them."""
    for name in references:
        if not _IMPORT_PATH.fullmatch(name):
            raise invalid(f"{name!r} is not a relative import path", "Name the reference like shop/money.proto")
    try:
        with tempfile.TemporaryDirectory(prefix="oms-protoc-") as folder:
            _write_inputs(Path(folder), {**references, MAIN: definition})
            output = _run(Path(folder), timeout)
    except FileExistsError, IsADirectoryError, NotADirectoryError:
        raise invalid("one reference's name is a folder in that of another", "Rename one of them") from None
    except OSError as cause:
        raise error(
            Code.SERVER_ERROR, f"protoc cannot be run: {cause}", next_step="Check that TMPDIR is writable"
        ) from cause
    pool = descriptor_pool.DescriptorPool()
    try:
        files = list(descriptor_pb2.FileDescriptorSet.FromString(output).file)
        for file in files:
            _check_names([*file.message_type, *file.enum_type, *file.service], len(file.package))
            pool.Add(file)
    except (TypeError, DecodeError) as cause:
        raise invalid(str(cause)) from None
    return files, pool


def _check_names(declarations: list[Any], scope: int) -> None:
    for each in declarations:
        if (length := scope + 1 + len(each.name)) > MAX_NAME:
            raise invalid(f"the full name of {shortened(each.name)} has more than {MAX_NAME} characters", "Shorten it")
        _check_names([part for key in ("nested_type", "enum_type", "field") for part in getattr(each, key, ())], length)


def _write_inputs(folder: Path, sources: Mapping[str, str]) -> None:
    compiled = {}
    (folder / "sources").mkdir()
    for name, text in sources.items():
        if (file := from_base64(text)) is not None:
            file.name = name
            compiled[name] = file
        else:
            path = folder / "sources" / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(text.encode())
    mentions = " ".join([*sources.values(), *(str(name) for file in compiled.values() for name in file.dependency)])
    files = _common_types(mentions) | compiled
    (folder / "in").write_bytes(descriptor_pb2.FileDescriptorSet(file=files.values()).SerializeToString())


def _common_types(mentions: str) -> dict[str, Any]:
    """The installed `google/type/` and `confluent/` files that are named: clients send no references to them."""
    pending = []
    for path in sorted(set(re.findall(r"\b((?:google/type|confluent(?:/types?)?)/[a-z_]+)\.proto", mentions)))[:100]:
        package = "confluent_kafka.schema_registry." if path.startswith("confluent") else ""
        with suppress(ImportError):  # protoc will name the missing import
            pending.append(importlib.import_module(f"{package}{path.replace('/', '.')}_pb2").DESCRIPTOR)
    for file in pending:
        pending += (each for each in file.dependencies if not each.name.startswith("google/protobuf/"))
    found = {file.name: descriptor_pb2.FileDescriptorProto.FromString(file.serialized_pb) for file in pending}
    if _DECIMAL in mentions and _DECIMAL not in found and (older := _common_types(_OLDER_DECIMAL).get(_OLDER_DECIMAL)):
        older.name = _DECIMAL
        found[_DECIMAL] = older
    return found


def _run(folder: Path, timeout: float) -> bytes:
    command = [sys.executable, "-I", "-S", "-c", _PROTOC, str(_TOOLS.parent), "-I.", f"-I{_TOOLS / '_proto'}"]
    command += ["--descriptor_set_in=../in", "--descriptor_set_out=../out", "--include_imports", MAIN]
    with (folder / "errors").open("w+b") as errors:
        try:
            done = subprocess.run(  # noqa: S603
                command,
                cwd=folder / "sources",
                stdin=subprocess.DEVNULL,
                stdout=errors,
                stderr=errors,
                timeout=timeout,
                check=False,
            )
        except subprocess.TimeoutExpired:
            raise invalid(f"protoc needed more than {timeout:g} s", "Simplify the definition, or try again") from None
        if done.returncode == 0:
            if (folder / "out").stat().st_size > 8 * MAX_BYTES:
                raise invalid("the definition is too large once its names are written in full", "Shorten them")
            return (folder / "out").read_bytes()
        errors.seek(0)
        lines = errors.read(1 << 16).decode(errors="replace").splitlines()
    faults = [line.rstrip(".") for line in lines if not re.search(r"^W\d{4} |^WARNING|: warning: ", line)]
    reason = re.sub(rf"{re.escape(MAIN)}:(\d+):(\d+)", r"line \1, column \2", "; ".join(faults[:5]))
    if re.search(r"\bconfluent/(meta|types?/decimal)\.proto: File not found", reason):
        raise invalid(reason, 'Install Confluent\'s types beside the registry: pip install "confluent-kafka[protobuf]"')
    if "not found" in reason:
        raise invalid(reason, "Add each imported file as a reference")
    raise invalid(reason or f"protoc ended with status {done.returncode}")
