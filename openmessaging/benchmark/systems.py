"""The systems of a benchmark: servers that it starts, URLs, driver files and driver classes."""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

from msgspec.structs import replace

from openmessaging.benchmark import files, machine
from openmessaging.benchmark.driver import Driver
from openmessaging.benchmark.driver_file import DRIVERS, DriverFile
from openmessaging.benchmark.results.masking import masked
from openmessaging.benchmark.results.result import Disk
from openmessaging.benchmark.servers import SERVERS, BenchServer
from openmessaging.connectors.secrets import redact
from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.runtime.drivers import resolve, split_password
from openmessaging.runtime.environment import attributes_in
from openmessaging.system.disk import sync_all
from openmessaging.testing.servers import Missing

Client = Literal["native", "api", "both"]
Target = str | os.PathLike[str] | DriverFile | type[Driver]
"""A name of `NAMES`, a URL, a driver file, or a driver as a class or as `module:Class`."""
NAMES = ("embedded", *SERVERS, "null", "all")
MIN_FREE_BYTES = 1 << 30


@dataclass(frozen=True)
class System:
    """A driver, and the things on this machine that it talks to."""

    driver: DriverFile
    folder: Path
    """The directory of its data, if `holds_data`; otherwise any on this machine."""
    holds_data: bool = False
    server: BenchServer | None = None

    def identity(self) -> object:
        """The settings that are equal in every start of it, unlike ports and temporary directories."""
        keys = masked(self.driver.document())
        if self.server is not None:
            return keys["name"], keys["driverClass"], self.server.settings_used()
        return {**keys, "url": ""} if self.holds_data else keys

    def probe_disk(self) -> Disk | None:
        """Time syncs on its disk; None if that cannot be written to."""
        if self.holds_data:
            sync_all()  # or this run would pay for the unsynced writes of the last one
        try:
            return machine.probe_disk(self.folder, holds_data=self.holds_data)
        except OSError:
            return None

    def clear(self) -> None:
        """Remove an embedded store, which would otherwise reclaim the space of one run during the next."""
        if self.holds_data and self.server is None:
            shutil.rmtree(self.folder / "store", ignore_errors=True)

    def read_cpu(self) -> machine.CpuReading:
        """Read the CPU times of this machine and its server."""
        return machine.read_cpu([each.pid for each in self.server.all_processes] if self.server else [])

    def server_exit_code(self) -> int | None:
        """The exit code of a process of its server that has ended; None for none."""
        codes = (process.poll() for process in (self.server.all_processes if self.server else ()))
        return next((code for code in codes if code is not None), None)

    def trouble(self) -> str:
        """A reason to end a run at once; empty for none."""
        if self.server and (code := self.server_exit_code()) is not None:
            return f"the server ended with {code}: {' '.join(self.server.log_tail().split())[-300:]}"
        if self.holds_data and shutil.disk_usage(self.folder).free < MIN_FREE_BYTES:
            return f"less than {MIN_FREE_BYTES >> 30} GiB is free in {self.folder.parent}; shorten the workload"
        return ""


def systems_of(
    targets: Sequence[Target], client: Client, synced: bool, folder: Path, warn: Callable[[str], None]
) -> list[System]:
    """The systems that targets name, with checked drivers. Their servers are not started yet.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`) for a target that is unknown, not installed or given twice;
    `Code.ACCESS_POINT_URL_ILLEGAL` for a bad URL.
    """
    systems: list[System] = []
    for target in targets:
        for each in ("embedded", *SERVERS) if target == "all" else (target,):
            try:
                systems += [_checked(system) for system in _systems(each, client, synced, folder)]
            except OMSRuntimeException as failure:
                if target != "all":
                    raise
                warn(f"{each} is left out: {failure.reason}")
    names = [system.driver.name for system in systems]
    # Many driver files of the Java benchmark have the same name.
    systems = [_renamed(each) if names.count(each.driver.name) > 1 else each for each in systems]
    names = [system.driver.name for system in systems]
    if twice := next((name for name in names if names.count(name) > 1), None):
        raise bad_argument(f"two systems are named {twice}", next_step="Name each once; --repeats runs them again")
    return systems


def _checked(system: System) -> System:
    system.driver.create()
    return system


def _renamed(system: System) -> System:
    driver = system.driver
    return System(replace(driver, name=Path(driver.file).stem), system.folder) if driver.file else system


def _systems(target: Target, client: Client, synced: bool, folder: Path) -> Iterator[System]:
    if isinstance(target, DriverFile):
        yield System(target, folder)
    elif isinstance(target, type) and issubclass(target, Driver):
        yield System(DriverFile(target.__name__, target), folder)
    elif not isinstance(target, str | os.PathLike):
        raise bad_argument(
            f"{target!r:.80} is not a system", next_step="Give a name, a URL, a file or a subclass of Driver"
        )
    elif (name := os.fspath(target)) == "null":
        yield System(DriverFile(name, name), folder)
    elif name == "embedded":
        data = Path(tempfile.mkdtemp(prefix=f"{name}-", dir=folder))
        settings = {
            "url": f"oms:embedded://{data / 'store'}",
            "attributes": {"flush": "always" if synced else "interval"},
        }
        yield System(DriverFile(name, "api", settings), data, holds_data=True)
    elif name in SERVERS:
        yield from _local(name, client, synced, Path(tempfile.mkdtemp(prefix=f"{name}-", dir=folder)))
    elif "://" in name or name.startswith("oms:"):
        yield from _by_url(name, client, folder)
    elif os.path.isfile(name) or name.lower().endswith((".yaml", ".yml", ".json")):
        yield System(DriverFile.read(name), folder)
    elif all(part.isidentifier() for part in name.replace(":", ".", 1).split(".")) and ":" in name:
        yield System(DriverFile(name.partition(":")[2], name), folder)
    else:
        step = f"Give one of {', '.join(NAMES)}, a URL such as kafka://HOST, or a driver file"
        if os.path.isdir(name):
            step = f"For a store on that disk, write --on embedded --folder {name}"
        raise bad_argument(f"there is no system {redact(name)!r}{files.near(name, NAMES)}", next_step=step)


def _local(name: str, client: Client, synced: bool, folder: Path) -> Iterator[System]:
    try:
        SERVERS[name].require()
    except Missing as missing:
        raise bad_argument(str(missing), next_step="Install it, or give the URL of a server") from None
    server = SERVERS[name](folder, synced)
    for label, driver in _clients(name, server.client, client):
        yield System(DriverFile(label, driver, server.driver_settings(driver)), folder, holds_data=True, server=server)


def _by_url(url: str, client: Client, folder: Path) -> Iterator[System]:
    attributes = attributes_in(os.environ)
    url, login = split_password(url, attributes)
    where = resolve(url, attributes)
    settings: dict[str, Any] = {"url": url, "attributes": attributes | login}
    own = where.driver if where.driver in DRIVERS else "api"
    for label, driver in _clients(redact(url.partition("?")[0]), own, client):
        yield System(DriverFile(label, driver, settings), folder)


def _clients(name: str, own: str, client: Client) -> Iterator[tuple[str, str]]:
    """The labels and drivers for a system whose own client has the driver `own`."""
    if own == "api" or client != "api":
        yield name, own
    if own != "api" and client != "native":
        yield f"{name}+api", "api"
