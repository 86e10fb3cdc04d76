"""Every argument of the blocking API, found from its signatures, and a way to call it with any value in its place."""

from __future__ import annotations

import enum
import inspect
import itertools
import math
import sys
import typing
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from fractions import Fraction
from functools import cached_property
from typing import Any, NamedTuple
from uuid import UUID

import msgspec

import openmessaging.blocking as oms
from openmessaging.model.driver.routing import Assign, Deduplicate, Filter, Sample, Transform
from openmessaging.model.driver.settings import Backoff
from openmessaging.model.driver.transaction import TransactionCheck
from openmessaging.model.message import Message
from tests.model.odd_values import Text, numpy_scalar
from tests.waiting import PATIENCE, until


class Number(int):
    pass


class Real(float):
    """As numpy's float64 is."""


Colour = enum.Enum("Colour", {"RED": "red"})
Word = enum.StrEnum("Word", {"A": "a"})
Level = enum.IntEnum("Level", {"THREE": 3})

ODD = [
    None, False, True, 0, -1, 17, 4.0, 2.5, 1 << 64, -(10**30), 1e300, math.nan, math.inf, -math.inf,
    "", "17", "\ud800", b"17", b"\xff", (1, 2), ["a"], {"a": 1}, {1: object()}, object(),
    Text("text"), Number(3), Real(2), Colour.RED, Word.A, Level.THREE, Decimal(2), Fraction(5, 2),
    numpy_scalar(3), numpy_scalar(2.0), UUID(int=17), timedelta(seconds=2), datetime(2100, 1, 1, tzinfo=UTC),
]  # fmt: skip


RIGHT = object()
"""In place of an odd value: the argument gets a right one, or is left out."""


class Scene:
    """What the arguments of one call refer to, each made when it is first needed and under a name of its own."""

    def __init__(
        self, mq: oms.AccessPoint, stack: ExitStack, numbers: Iterator[int], soon: Callable[..., object]
    ) -> None:
        self.mq, self.admin, self._stack, self._numbers, self._soon = mq, mq.resource_manager(), stack, numbers, soon

    def enter(self, opened: Any) -> Any:
        """Open it until the call is over. What has a thread waits for its fetch to end, and is closed on the side."""
        if not isinstance(opened, oms.PushConsumer | oms.ServiceEndpoint | oms.Router):
            return self._stack.enter_context(opened)
        self._stack.callback(self._soon, opened.close)
        return opened.__enter__()

    def name(self) -> str:
        return f"n{next(self._numbers)}"

    def made(self, create: Callable[..., object], *arguments: Any, **named: Any) -> str:
        create(name := self.name(), *arguments, **named)
        return name

    @cached_property
    def queue(self) -> str:
        queue = self.made(self.admin.create_queue, deduplication_window=600)
        self.producer.send([self.producer.create_message(queue, b"x", message_key=key) for key in "abcd"])
        return queue

    @cached_property
    def producer(self) -> oms.Producer:
        return self.enter(self.mq.create_producer(name=self.name(), transaction_state_check_listener=_check))

    @cached_property
    def message(self) -> Message:
        return self.producer.create_message(self.queue, b"x")

    @cached_property
    def consumer(self) -> oms.PullConsumer:
        return self.enter(self.mq.create_pull_consumer(self.queue, "g", prefetch=0))

    @cached_property
    def received(self) -> oms.ReceivedMessage:
        return self.consumer.receive(PATIENCE)

    @cached_property
    def group(self) -> str:
        """One with a dead letter."""
        self.received.reject()
        self.consumer.flush()
        return "g"

    @cached_property
    def service(self) -> oms.ServiceEndpoint:
        self.served = self.made(self.admin.create_queue, deduplication_window=600)
        return self.enter(self.mq.create_service(self.served, lambda _: b"answer", concurrency=1))

    @cached_property
    def request(self) -> Message:
        assert self.service
        return self.producer.create_message(self.served, b"x")

    @cached_property
    def table(self) -> oms.Table:
        self.compacted = self.made(self.admin.create_queue, compact=True)
        self.mq.send(self.compacted, b"x", key="a")
        return self.mq.table(self.compacted)

    @cached_property
    def live_table(self) -> oms.LiveTable:
        live = self.table.follow()
        self.mq.send(self.compacted, b"y", key="a")
        return live

    def use(self, result: object) -> None:
        """Do with a call's result what makes it act on its arguments."""
        if isinstance(result, oms.Producer):
            self.enter(result).send_async(result.create_message(self.queue, b"x"))
            result.flush()
            result.prepare(result.create_message(self.queue, b"x"))
        elif isinstance(result, oms.PullConsumer):
            if (message := self.enter(result).receive(0)) is not None:
                message.nack()
        elif isinstance(result, oms.PushConsumer):
            result.bind_queue(self.name(), lambda _: None)
            self.enter(result)
        elif isinstance(result, oms.Router | oms.ServiceEndpoint | oms.ReplyStream):
            self.enter(result)
        elif isinstance(result, oms.Future):
            result.result(PATIENCE)
        elif inspect.isgenerator(result):
            next(result, None)
            result.close()
        elif isinstance(result, oms.AccessPoint):
            result.close()
        if "message" in vars(self):  # it may have been changed
            self.producer.send(self.message)


SUBJECTS: dict[type, Callable[[Scene], object]] = {
    oms.AccessPoint: lambda s: s.mq,
    oms.ResourceManager: lambda s: s.admin,
    oms.Extension: lambda s: s.producer.get_extension(),
    oms.Producer: lambda s: s.producer,
    oms.Transaction: lambda s: s.enter(s.producer.transaction()),
    oms.PullConsumer: lambda s: s.consumer,
    oms.PushConsumer: lambda s: s.enter(s.mq.create_push_consumer("g")),
    oms.ReceivedMessage: lambda s: s.received,
    oms.StreamingConsumer: lambda s: s.enter(s.mq.create_streaming_consumer()),
    oms.ServiceEndpoint: lambda s: s.service,
    oms.Router: lambda s: s.mq.create_router({}),
    oms.Table: lambda s: s.table,
    oms.LiveTable: lambda s: s.live_table,
    Message: lambda s: s.message,
}
"""How to get an object of each class whose methods have arguments."""
NOT_CALLED = {
    "Future": "its methods are those of concurrent.futures",
    "AccessPoint.attach": "for services of the library",
    "AccessPoint.detach": "for services of the library",
    "AccessPoint.full": "for services of the library",
    "AccessPoint.group_name": "for services of the library",
    "AccessPoint.producer_id": "for services of the library",
    "Message.json": "its argument is a type",
    "ReceivedMessage.json": "its argument is a type",
}


class Interceptor:
    def intercept(self, *arguments: Any) -> Any:
        return arguments[-1](*arguments[:-1])


def _route(s: Scene) -> str:
    return s.made(s.admin.create_routing, s.queue, s.name())


def _schedule(s: Scene) -> str:
    return s.made(s.admin.create_schedule, s.queue, b"x", every=3600)


def _copy(s: Scene) -> str:
    """One that was broken off."""
    with suppress(ZeroDivisionError):
        s.admin.copy_queue(s.queue, s.name(), name=(name := s.name()), progress=lambda _: 1 / 0)
    return name


def _check(*_: object) -> None:
    """Leaves a prepared message undecided."""


GOOD: dict[str, Callable[[Scene], object]] = {
    **dict.fromkeys(("queue", "queues", "source"), lambda s: s.queue),
    **dict.fromkeys(("name", "namespace", "target", "targets", "create_queue.queue"), Scene.name),
    **dict.fromkeys(("handler", "listener"), lambda _: lambda _: b""),
    **dict.fromkeys(("partition", "offset"), lambda _: 0),
    **dict.fromkeys(("what", "Transaction.ack.message"), lambda s: s.received),
    **dict.fromkeys((f"{x}_routing.name" for x in ("delete", "describe", "pause", "resume")), _route),
    **dict.fromkeys((f"{x}_schedule.name" for x in ("delete", "describe", "pause", "resume")), _schedule),
    **dict.fromkeys((f"{x}.message" for x in ("request", "request_all", "request_stream")), lambda s: s.request),
    **dict.fromkeys(("get_header.name", "set_header.name"), lambda _: "correlationId"),
    **dict.fromkeys(("body", "data"), lambda _: b"x"),
    "call_id": lambda s: s.producer.request(s.request, PATIENCE, call_id="call") and "call",
    "commit": lambda _: True,
    "rate_limit": lambda _: 1_000_000,
    "functions": lambda _: {"f": lambda message: message},
    "delete_namespace.namespace": lambda s: s.made(s.admin.create_namespace),
    "update_namespace.namespace": lambda s: s.made(s.admin.create_namespace),
    "switch_namespace.namespace": lambda s: s.made(s.admin.create_namespace),
    "group": lambda s: s.group,
    "interceptor": lambda _: Interceptor(),
    **dict.fromkeys(("key", "message_key"), lambda _: "a"),
    "message": lambda s: s.message,
    "message_id": lambda s: s.mq.send(s.queue, b"x", delay=3600).message_id,
    "position": lambda _: "offset:0",
    "resume.queue": lambda s: s.service and s.served,
    "seconds": lambda _: 60,
    "service": lambda s: s.service and until(lambda: s.producer.services(s.served))[0],
    "sql": lambda _: "a = 1",
    "stream": lambda s: s.admin.list_streams(s.queue)[0],
    "table.queue": lambda s: s.table and s.compacted,
    "to": lambda _: "earliest",
    "end_copy.name": _copy,
    "transaction_id": lambda s: s.producer.prepare(s.message).transaction_id,
    "value": lambda _: "a",
}
"""A right value for each required argument, by `Class.method.argument`, `method.argument` or `argument`."""
BESIDES: dict[str, Callable[[Scene, str], dict[str, object]]] = {
    "create_consumer": lambda s, _: {"queue": s.queue, "group": "g"},
    "create_producer": lambda *_: {"transaction_state_check_listener": _check},
    "create_pull_consumer": lambda s, _: {"queue": s.queue, "group": "g"},
    "create_push_consumer": lambda *_: {"group": "g"},
    "create_schedule": lambda _, odd: {} if odd == "cron" else {"every": 3600},
    "create_service": lambda s, _: {"queue": s.name(), "concurrency": 1},
    "AccessPoint.receive": lambda _, odd: {"group": "g"} | ({} if odd == "timeout" else {"timeout": 0}),
    "request_all": lambda _, odd: {"timeout": 0.01} if odd == "count" else {"count": 1},
    "reschedule": lambda _, odd: {} if odd == "deliver_at" else {"delay": 7200},
    "resume": lambda _, odd: {"timeout": 0.01 if odd in ("queue", "call_id") else PATIENCE},
    "send_once": lambda _, odd: {} if odd == "sequence" else {"key": "a"},
}
"""Optional arguments without which a call is refused, or waits."""
STRUCTS: dict[str, list[msgspec.Struct]] = {
    "backoff": [Backoff()],
    "transaction_check": [TransactionCheck()],
    "operators": [Filter("a = 1"), Deduplicate(60), Sample(0.5), Assign({"a": "1"}), Transform("f")],
}
"""Arguments whose fields get odd values too."""


class Argument(NamedTuple):
    """An argument of a method, or with `struct` a field of it. A method that is a property is assigned to."""

    owner: type
    method: str
    name: str
    struct: msgspec.Struct | None = None
    field: str = ""

    def __str__(self) -> str:
        inner = f"{type(self.struct).__name__}.{self.field}" if self.struct else ""
        return f"{self.owner.__name__}.{self.method}({self.name}={inner})"

    def call(self, scene: Scene, value: object) -> None:
        subject, member = SUBJECTS[self.owner](scene), getattr(self.owner, self.method)
        if isinstance(member, property):
            return scene.use(setattr(subject, self.method, GOOD[self.name](scene) if value is RIGHT else value))
        places = (f"{self.owner.__name__}.{self.method}", self.method)
        besides = next((BESIDES[place] for place in places if place in BESIDES), lambda *_: {})
        odd = "" if value is RIGHT else self.name
        named = besides(scene, odd)
        form = next(form for form in _forms(member) if self.name in form)
        for name in [name for name, required in form.items() if required and name != odd and name not in named]:
            known = [key for key in (*(f"{place}.{name}" for place in places), name) if key in GOOD]
            assert known, f"{self}: add a right value for `{name}` to GOOD"
            named[name] = GOOD[known[0]](scene)
        if value is RIGHT:
            return scene.use(getattr(subject, self.method)(**named))
        if self.struct is not None:
            value = type(self.struct)(**msgspec.structs.asdict(self.struct) | {self.field: value})
            value = [value] if self.name == "operators" else value
        return scene.use(getattr(subject, self.method)(**named | {self.name: value}))


def _forms(function: Any) -> list[dict[str, bool]]:
    """For each overload, whether each argument is required. `**keywords` are those of their `TypedDict`."""
    forms = []
    function = inspect.unwrap(function)
    for overload in typing.get_overloads(function) or [function]:
        form = {}
        for parameter in list(inspect.signature(overload).parameters.values())[1:]:
            if parameter.kind is parameter.VAR_KEYWORD:
                declared = eval(parameter.annotation, vars(sys.modules[function.__module__]))
                assert typing.get_args(declared), f"declare the keywords of {function.__qualname__} with a TypedDict"
                form |= dict.fromkeys(typing.get_args(declared)[0].__annotations__, False)
            else:
                form[parameter.name] = parameter.default is parameter.empty
        forms.append(form)
    return forms


def arguments() -> Iterator[Argument]:
    """All arguments of all public methods and settable properties of the API's classes."""
    classes = [each for name in oms.__all__ if isinstance(each := getattr(oms, name), type)]
    for owner in [*classes, Message]:
        for method, member in inspect.getmembers(owner):
            if method.startswith("_") or {owner.__name__, f"{owner.__name__}.{method}"} & NOT_CALLED.keys():
                continue
            if isinstance(member, property) and member.fset:
                yield Argument(owner, method, method)
            elif inspect.isfunction(member):
                for name in dict.fromkeys(itertools.chain(*_forms(member))):
                    yield Argument(owner, method, name)
                    for struct in STRUCTS.get(name, ()):
                        yield from (Argument(owner, method, name, struct, x) for x in struct.__struct_fields__)
