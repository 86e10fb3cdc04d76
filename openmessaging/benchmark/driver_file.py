"""Driver files, which name a driver and its settings, and the drivers that they can name."""

from __future__ import annotations

import importlib
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Self

import msgspec
from msgspec.structs import replace

from openmessaging.benchmark import files
from openmessaging.benchmark.driver import Driver, Durability
from openmessaging.benchmark.files import bad_value
from openmessaging.benchmark.results.masking import masked
from openmessaging.model.errors import OMSRuntimeException

DRIVERS = {
    "api": "ApiDriver",
    "null": "NullDriver",
    "kafka": "KafkaDriver",
    "redis": "RedisDriver",
    "nats": "NatsDriver",
    "rabbitmq": "RabbitmqDriver",
    "pulsar": "PulsarDriver",
    "rocketmq": "RocketmqDriver",
    "mqtt": "MqttDriver",
    "amqp": "AmqpDriver",
}
"""The modules of `drivers/` with their classes. All but the first two use a system's own client, from the extra of
the same name."""
JAVA_CLASSES = {
    "KafkaBenchmarkDriver": "kafka",
    "RedisBenchmarkDriver": "redis",
    "NatsBenchmarkDriver": "nats",
    "RabbitMqBenchmarkDriver": "rabbitmq",
    "PulsarBenchmarkDriver": "pulsar",
    "RocketMQBenchmarkDriver": "rocketmq",
    "RocketMQ5BenchmarkDriver": "rocketmq",
    "MqttBenchmarkDriver": "mqtt",
    "ArtemisBenchmarkDriver": "amqp",
}
"""The drivers that stand in for those of the Java benchmark."""


class DriverFile(msgspec.Struct, frozen=True):
    """A driver with its settings and its name in results."""

    name: str
    driver_class: str | type[Driver]
    """One of `DRIVERS`, a class of the Java benchmark, `module:Class`, or a class."""
    settings: Mapping[str, Any] = {}
    file: str = ""

    @classmethod
    def read(cls, path: str | os.PathLike[str]) -> Self:
        """Read a driver file.

        Raises:
            OMSRuntimeException: The file is unreadable or invalid (`ErrorKind.BAD_ARGUMENT`). The error names the file
                and the key.
        """
        document = files.read_file(Path(path))
        try:
            return cls.of(document, os.fspath(path))
        except OMSRuntimeException as cause:
            raise cause.located(os.fspath(path)) from None

    @classmethod
    def of(cls, document: Mapping[str, Any], file: str = "") -> Self:
        """Create a `DriverFile` from the parsed keys of a file.

        Raises:
            OMSRuntimeException: A key is missing or invalid (`ErrorKind.BAD_ARGUMENT`).
        """
        settings = dict(document)
        if not (driver_class := files.checked("driverClass", settings.pop("driverClass", ""), str)):
            raise bad_value("driverClass", "this key is missing", "Name a driver file")
        name = files.checked("name", settings.pop("name", ""), str) or Path(file).stem or driver_class
        return cls(name, driver_class, settings, file)

    def document(self) -> dict[str, Any]:
        """Return the keys and values as a driver file has them."""
        kind = self.driver_class
        written = kind if isinstance(kind, str) else f"{kind.__module__}:{kind.__qualname__}"
        return {"name": self.name, "driverClass": written, **self.settings}

    def shown(self) -> dict[str, Any]:
        """Return the keys to store in a result. Secrets are left out, as are unknown keys, which may hold passwords."""
        settings = files.known(self.settings, _load(self.driver_class).settings_type)
        return masked(replace(self, settings=settings).document())

    def create(self) -> Driver:
        """Create the driver, without connecting.

        Raises:
            OMSRuntimeException: The driver class or a setting is invalid (`ErrorKind.BAD_ARGUMENT`). The error names
                the file and the key.
        """
        warnings: list[str] = []
        try:
            kind = _load(self.driver_class)
            if missing := sorted(kind.__abstractmethods__):
                raise bad_value("driverClass", f"{kind.__name__} is abstract", f"Give it {', '.join(missing)}")
            driver = kind(files.convert(self.settings, kind.settings_type, warnings))
            check_facts(driver)
        except OMSRuntimeException as cause:
            raise cause.located(self.file or self.name) from None
        place = f"{Path(self.file).name}: " if self.file else ""
        driver.warnings[:] = [place + each for each in (*warnings, *driver.warnings)]
        return driver


def check_facts(driver: Driver) -> None:
    """Raise OMSRuntimeException (`Code.BAD_PARAMETER`) if a driver's durability, versions or warnings would spoil a
    result file.
    """
    if not isinstance(driver.durability, Durability):
        raise bad_value(
            "durability", f"{driver.durability!r:.60} is not a Durability", 'Write Durability(sync="always")'
        )
    for field in msgspec.structs.fields(Durability):
        files.checked(f"durability.{field.name}", getattr(driver.durability, field.name), field.type)
    files.checked("versions", driver.versions, dict[str, str])
    files.checked("warnings", driver.warnings, list[str])


def _load(name: str | type[Driver]) -> type[Driver]:
    if not isinstance(name, str):
        return name
    own = JAVA_CLASSES.get(name.rpartition(".")[2], name)
    if own in DRIVERS:
        module, attribute = f"openmessaging.benchmark.drivers.{own}", DRIVERS[own]
        step = f'Install it: pip install "openmessaging[{own}]"'
    elif ":" in name:
        module, _, attribute = name.partition(":")
        step = "Install its module, or add its directory to PYTHONPATH"
    else:
        reason = f"there is no driver {name}{files.near(name.rpartition('.')[2], [*DRIVERS, *JAVA_CLASSES])}"
        raise bad_value("driverClass", reason, f"Write module:Class, or one of {', '.join(DRIVERS)}")
    try:
        kind = getattr(importlib.import_module(module), attribute, None)
    except Exception as cause:  # a user's module may raise anything
        raise bad_value("driverClass", f"{name} cannot be loaded: {cause}", step) from cause
    if not (isinstance(kind, type) and issubclass(kind, Driver)):
        raise bad_value("driverClass", f"{name} is not a driver", "Name a subclass of openmessaging.benchmark.Driver")
    return kind
