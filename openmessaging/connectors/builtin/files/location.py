"""Access to the place that a path names: the local disk, or a file system of fsspec for a URL."""

from __future__ import annotations

import glob
import io
import os
import re
import stat
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from datetime import datetime
from email.utils import parsedate_to_datetime
from typing import IO, Any, NamedTuple

from openmessaging.connectors.builtin.files.failures import accessing, is_outage
from openmessaging.connectors.builtin.files.formats import require
from openmessaging.connectors.builtin.files.streams import Window
from openmessaging.connectors.interface import ConnectException
from openmessaging.system.disk import SystemDisk
from openmessaging.system.files import identity_of, path_of

__all__ = ["File", "Local", "Remote", "accessing", "locate"]

_VERSION_KEYS = ("ETag", "etag", "generation", "mtime", "LastModified", "last_modified", "modify", "created")
_CLOCK_TICK = 2.0
"""The coarsest resolution of file times (FAT), in seconds."""
_SILENCE = 60.0
"""The seconds after which a server that sends nothing counts as down."""


class File(NamedTuple):
    """An entry of a listing."""

    name: str
    size: int
    version: str
    """Metadata that changes with the content. It begins with the size and, if there is one, the time of change."""
    reliable: bool
    """Whether every further change is sure to show in `version`."""
    modified: float | None = None
    """The time of the last change, in seconds since 1970."""
    identity: str | None = None
    """An id that is unique to the file, and survives a rename."""


def locate(path: str, options: Mapping[str, Any] | None) -> Local | Remote:
    """The location of a path or URL."""
    path = path_of(path)
    kind = Web if path.startswith(("http://", "https://")) else Remote
    return kind(path, options or {}) if "://" in path else Local(path)


def _hidden(name: str) -> bool:
    return name.startswith((".", "_"))


class Local:
    """A file, directory or glob on this machine. Unlike fsspec, it syncs what it writes."""

    appends = True
    """Whether a file can be seen while it is written."""
    renames = True
    """Whether a file can get another name and keep its time of change."""

    def __init__(self, path: str) -> None:
        self.path = os.path.abspath(os.path.expanduser(path))
        self.is_directory = False
        """Whether the path was a directory at the last listing."""
        self._pattern = os.path.expanduser(path)  # relative, as brackets in the working directory are no pattern
        self._disk = SystemDisk()
        self._identities: dict[tuple[int, int, int], str | None] = {}

    def find(self) -> list[File]:
        """The files that the path names, sorted. A link to one of them is left out."""
        self.is_directory = os.path.isdir(self.path)
        if self.is_directory:
            names = list(self._walk(self.path))
        elif os.path.isfile(self.path):
            names = [self.path]
        elif os.path.exists(self.path):
            raise ConnectException(f"{self.path} is not a regular file. For a pipe, use the `stdin` source")
        else:
            names = [os.path.abspath(name) for name in glob.glob(self._pattern, recursive=True)]
        if len(self._identities) > 2 * len(names) + 1000:
            self._identities.clear()
        files = self._files(names)
        if len({file.identity for file in files}) < len(files):
            links = {file.name for file in files if os.path.islink(file.name)}
            real = {file.identity for file in files if file.name not in links} - {None}
            files = [file for file in files if file.name not in links or file.identity not in real]
        return files

    def beside(self, directory: str, prefixes: tuple[str, ...]) -> list[File]:
        """The files in a directory whose names start with one of the prefixes."""
        with suppress(PermissionError):  # a file may be readable where its directory is not
            names = [name for name in self.names(directory) if name.startswith(prefixes)]
            return self._files(os.path.join(directory, name) for name in names)
        return []

    def target(self, name: str) -> str:
        """The target of a symbolic link; `name` itself if it is no link."""
        return os.path.realpath(name) if os.path.islink(name) else name

    def _files(self, names: Iterable[str]) -> list[File]:
        found = []
        for name in sorted(names):
            with suppress(FileNotFoundError):
                status = os.stat(name)
                if stat.S_ISREG(status.st_mode):
                    version = f"{status.st_size} {status.st_mtime_ns} {status.st_ctime_ns}"
                    reliable = abs(time.time() - max(status.st_mtime, status.st_ctime)) > _CLOCK_TICK
                    found.append(
                        File(name, status.st_size, version, reliable, status.st_mtime, self._identity(name, status))
                    )
        return found

    def _identity(self, name: str, status: os.stat_result) -> str | None:
        if (key := (status.st_dev, status.st_ino, status.st_ctime_ns)) not in self._identities:
            self._identities[key] = identity_of(name, status)
        return self._identities[key]

    def _walk(self, directory: str) -> Iterator[str]:
        for name in self.names(directory):
            if not _hidden(name):
                path = os.path.join(directory, name)
                yield from self._walk(path) if os.path.isdir(path) else [path]

    def names(self, directory: str) -> list[str]:
        """The names in a directory, sorted; none if it is missing."""
        return self._disk.list(directory)

    def open(self, name: str, listed: File | None = None) -> IO[bytes]:
        """Open a file for reading. Raises FileNotFoundError also if it was replaced or cut since it was listed."""
        with ExitStack() as opened:
            stream = opened.enter_context(open(name, "rb", buffering=1 << 16))
            status = os.stat(name)
            if listed and (listed.identity != self._identity(name, status) or status.st_size < listed.size):
                self._identities.clear()
                raise FileNotFoundError(name)
            opened.pop_all()
        return stream

    def size(self, name: str) -> int:
        """The bytes in a file."""
        return os.path.getsize(name)

    def write(self, name: str, content: bytes, task: int) -> None:
        """Create or replace a file, atomically and durably."""
        directory, base = os.path.split(name)
        self._disk.make_directory(directory)
        temporary = os.path.join(directory, f".{base}.{task}.tmp")  # the repeat after a crash reuses it
        with open(temporary, "wb") as file:
            file.write(content)
        written = self._disk.open(temporary)
        try:
            written.sync()
        finally:
            written.close()
        os.replace(temporary, name)
        self._disk.sync_directory(directory)

    def remove(self, name: str) -> None:
        """Delete a file if it exists."""
        with suppress(FileNotFoundError):
            os.remove(name)


class Remote:
    """A file, directory or glob at a URL. The attributes and methods are those of `Local`."""

    def __init__(self, url: str, options: Mapping[str, Any]) -> None:
        fsspec = require("fsspec", "connect")
        self._system: Any = None
        self._is_ssh = url.startswith(("sftp://", "ssh://"))
        step = "Check `path` and `storage_options`, and that the store's package is installed"
        with accessing(url, step), self._connected():
            self._system, path = fsspec.url_to_fs(url, **({"timeout": _SILENCE} if self._is_ssh else {}) | {**options})
            if self._is_ssh:
                self._system.ftp.get_channel().settimeout(options.get("timeout", _SILENCE))
        self.path: str = path.rstrip("/")
        self.is_directory = False
        self.appends = self.renames = not self._system.async_impl  # the object stores, where an upload is atomic

    @contextmanager
    def _connected(self) -> Iterator[None]:
        """Make the next attempt connect again after an outage. fsspec would hand it the same dead connection."""
        try:
            yield
        except Exception as error:
            if not isinstance(error, EOFError) and not is_outage(error):
                raise
            if self._system is not None:
                self._system.clear_instance_cache()
                if self._is_ssh:
                    self._system.client.close()
            if isinstance(error, EOFError):
                raise ConnectionError("the server has closed the connection") from error
            raise

    def find(self) -> list[File]:
        """The files that the URL names, sorted."""
        with self._connected():
            self._system.invalidate_cache()
            entry = self._info(self.path)
            if entry is None:
                entries = self._system.glob(self.path, detail=True)
            elif entry["type"] == "directory":
                entries = self._below()
            else:  # some tools mark a folder of an object store with an empty object of its name
                entries = ({} if entry["size"] or self.appends else self._below()) or {self.path: entry}
            self.is_directory = entry is not None and self.path not in entries
            return self._files(entries)

    def beside(self, directory: str, prefixes: tuple[str, ...]) -> list[File]:
        """The files in a directory whose names start with one of the prefixes."""
        with suppress(FileNotFoundError, PermissionError), self._connected():
            entries = self._system.ls(directory or "/", detail=True)
            return self._files({it["name"]: it for it in entries if it["name"].rpartition("/")[2].startswith(prefixes)})
        return []

    def target(self, name: str) -> str:
        """The name itself, as a server does not tell where its links lead."""
        return name

    def _info(self, name: str) -> Any:
        try:
            return self._system.info(name)
        except FileNotFoundError:
            return None

    def _below(self) -> dict[str, Any]:
        if not self.appends:
            entries = self._system.find(f"{self.path}/", detail=True)
            below = {name: name.removeprefix(self.path) for name in entries if name != self.path}
            return {name: entries[name] for name, rest in below.items() if not any(map(_hidden, rest.split("/")))}
        # fsspec's own walk takes a folder that cannot be listed for an empty one.
        found, folders = {}, [self.path]
        for folder in folders:
            with suppress(FileNotFoundError):
                for entry in self._system.ls(folder or "/", detail=True):
                    if (name := entry["name"].rstrip("/")) != folder and not _hidden(name.rpartition("/")[2]):
                        found[name] = entry
                        folders += [name] if entry["type"] == "directory" else []
        return found

    def _files(self, entries: Mapping[str, Any]) -> list[File]:
        if self._is_ssh:
            self._info(self.path)  # paramiko takes a lost connection for the end of a listing
        folders = {name[: slash.start()] for name in entries for slash in re.finditer("/", name)}
        found = []
        for name, listed in sorted(entries.items()):
            entry = self._info(name) if listed["type"] == "link" else listed
            if entry and entry["type"] == "file" and not name.endswith("/") and (entry["size"] or name not in folders):
                version = next((entry[key] for key in _VERSION_KEYS if entry.get(key)), None)
                if isinstance(version, datetime):
                    version = version.timestamp()
                modified = version if isinstance(version, int | float) else None
                reliable = version is not None and (modified is None or abs(time.time() - modified) > _CLOCK_TICK)
                found.append(File(name, entry["size"] or 0, f"{entry['size']} {version}", reliable, modified))
        return found

    def names(self, directory: str) -> list[str]:
        """The names in a directory, sorted; none if it is missing."""
        with suppress(FileNotFoundError), self._connected():
            self._system.invalidate_cache()
            names = sorted(name.rpartition("/")[2] for name in self._system.ls(directory, detail=False))
            if self._is_ssh:
                self._info(directory)  # as in `_files`
            return names
        return []

    def open(self, name: str, listed: File | None = None) -> IO[bytes]:
        """Open a file for reading. Its errors are raised as by `accessing`, and so are not blamed on its format."""

        @contextmanager
        def guard() -> Iterator[None]:
            with accessing(name), self._connected():
                yield

        with self._connected():
            stream = self._open(name)
        return io.BufferedReader(
            Window(stream, size=listed.size if listed and self._is_ssh else 0, guard=guard), 1 << 16
        )

    def _open(self, name: str) -> Any:
        return self._system.open(name, "rb", block_size=8 << 20)

    def size(self, name: str) -> int:
        """The bytes in a file."""
        with self._connected():
            return int(self._system.size(name))

    def write(self, name: str, content: bytes, task: int) -> None:
        """Create or replace a file, atomically."""
        with self._connected():
            if self._system.async_impl:  # the object stores, where an upload is atomic and there are no directories
                self._system.pipe_file(name, content)
                return
            directory, _, base = name.rpartition("/")
            temporary = f"{directory}/.{base}.{task}.tmp"
            self._system.makedirs(directory, exist_ok=True)
            self._system.pipe_file(temporary, content)
            self._system.mv(temporary, name)

    def remove(self, name: str) -> None:
        """Delete a file if it exists."""
        with suppress(FileNotFoundError), self._connected():
            self._system.rm_file(name)


class Web(Remote):
    """A file at an HTTP URL, or a glob over the links of a page. The server need not send a length or take ranges."""

    def __init__(self, url: str, options: Mapping[str, Any]) -> None:
        require("aiohttp", "http")
        from openmessaging.connectors.builtin.files.web import Server

        super().__init__(url, options)
        self.appends = True  # it may serve a log as it grows
        self._server = Server(self._system, _SILENCE)

    def find(self) -> list[File]:
        """The files that the URL names, sorted."""
        names = [self.path]
        if "*" in self.path.partition("?")[0]:
            self._server.describe(self.path.partition("*")[0].rpartition("/")[0] + "/")  # a glob hides all errors
            names = self._system.glob(self.path)
        entries = {}
        for name in names:
            if (headers := self._server.describe(name)) is not None:
                length = "" if "content-encoding" in headers else headers.get("content-length", "")
                entry = {"type": "file", "size": int(length) if length.isdecimal() else None}
                with suppress(ValueError):
                    entry["mtime"] = parsedate_to_datetime(headers.get("last-modified", ""))  # type: ignore[assignment]
                entries[name] = entry | {"ETag": headers.get("etag")}
        return self._files(entries)

    def _open(self, name: str) -> Any:
        return self._server.download(name)
