"""Import paths of releases that keep working: modules that define public classes and have another name today."""

from __future__ import annotations

import importlib
import sys
from importlib.machinery import ModuleSpec
from types import ModuleType

MOVED = {
    "app.codec": "model.formats.codec",
    "app.dependency": "app.declare.signature",
    "app.health": "app.run.runner",
    "app.jobs": "tasks",
    "app.jobs.context": "tasks.context",
    "app.jobs.state": "tasks.job",
    "app.listener": "app.declare.listener",
    "app.plan": "app.run.injection",
    "app.publisher": "app.sender",
    "app.rules": "app.declare.listener",
    "app.runner": "app.run.runner",
    "app.signature": "app.declare.signature",
    "app.tasks": "tasks",
    "app.tasks.handle": "tasks.handle",
    "app.tasks.steps": "tasks.steps",
    "app.tasks.task": "tasks.task",
    "benchmark.comparison": "benchmark.results.comparison",
    "benchmark.histogram": "benchmark.results.histogram",
    "benchmark.result": "benchmark.results.result",
    "benchmark.result_file": "benchmark.results.result_file",
    "connectors.faults": "connectors.validation",
    "connectors.record": "records.record",
    "drivers.kafka.adapter": "drivers.kafka.driver",
    "drivers.pulsar.adapter": "drivers.pulsar.driver",
    "drivers.rabbitmq.adapter": "drivers.rabbitmq.driver",
    "drivers.scheduling": "drivers.emulation.scheduling",
    "model.backup": "model.driver.backup",
    "model.checking": "model.driver.checking",
    "model.cloud_event": "model.formats.cloud_event",
    "model.codec": "model.formats.codec",
    "model.in_flight": "model.driver.in_flight",
    "model.json_form": "model.formats.json_form",
    "model.mail": "model.driver.rpc",
    "model.replay": "model.driver.replay",
    "model.routing": "model.driver.routing",
    "model.rpc": "model.driver.rpc",
    "model.schedule": "model.driver.schedule",
    "model.settings": "model.driver.settings",
    "model.subscription": "model.spi",
    "model.text_fields": "model.formats.text_fields",
    "model.timed_call": "model.driver.timed_call",
    "model.transaction": "model.driver.transaction",
    "model.unique": "model.spi",
    "runtime.aio.extension": "runtime.aio.admin.resources",
    "runtime.aio.prepared": "runtime.aio.producing.transaction",
    "runtime.aio.producer": "runtime.aio.producing.producer",
    "runtime.aio.pull": "runtime.aio.consuming.pull",
    "runtime.aio.push": "runtime.aio.consuming.push",
    "runtime.aio.received": "runtime.aio.consuming.message",
    "runtime.aio.requests": "runtime.aio.requesting.requester",
    "runtime.aio.resources": "runtime.aio.admin.resources",
    "runtime.aio.router": "runtime.aio.consuming.router",
    "runtime.aio.service": "runtime.aio.requesting.service",
    "runtime.aio.stream": "runtime.aio.consuming.stream",
    "runtime.aio.table": "runtime.aio.consuming.table",
    "runtime.aio.transaction": "runtime.aio.producing.transaction",
    "runtime.context": "runtime.listener",
    "runtime.metadata": "runtime.result",
    "runtime.prepared": "runtime.transaction_check",
    "runtime.receipt": "runtime.lease",
    "runtime.verdict": "runtime.listener",
    "server.metrics": "endpoint.metrics",
    "server.security": "endpoint.security",
    "server.security.config": "endpoint.security.config",
    "server.security.grants": "endpoint.security.grants",
    "server.security.identity": "endpoint.security.identity",
    "server.security.quotas": "endpoint.security.quotas",
    "server.security.security": "endpoint.security.security",
    "server.server": "endpoint.native.server",
    "server.settings": "endpoint.native.settings",
    "server.spi": "endpoint.spi",
    "serving": "endpoint",
    "serving.metrics": "endpoint.metrics",
    "serving.native": "endpoint.native",
    "serving.native.server": "endpoint.native.server",
    "serving.native.settings": "endpoint.native.settings",
    "serving.security": "endpoint.security",
    "serving.security.config": "endpoint.security.config",
    "serving.security.grants": "endpoint.security.grants",
    "serving.security.identity": "endpoint.security.identity",
    "serving.security.quotas": "endpoint.security.quotas",
    "serving.security.security": "endpoint.security.security",
    "serving.spi": "endpoint.spi",
}
MOVED |= {old.replace(".aio.", ".threads."): new.replace(".aio.", ".threads.") for old, new in MOVED.items()}
_PACKAGE = "openmessaging."


class MovedModules:
    """Finder and loader for `sys.meta_path` that answers an old name with today's module."""

    def find_spec(self, name: str, *_: object, **__: object) -> ModuleSpec | None:
        if name.startswith(_PACKAGE) and name.removeprefix(_PACKAGE) in MOVED:
            return ModuleSpec(name, self)  # type: ignore[arg-type] # importing `importlib.abc` would slow every start
        return None

    def create_module(self, _: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = importlib.import_module(_PACKAGE + MOVED[module.__name__.removeprefix(_PACKAGE)])
