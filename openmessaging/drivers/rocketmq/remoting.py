"""RocketMQ's remoting protocol, used for administration and browsing, which proxies do not offer.

A frame is its length (4 bytes, big-endian), the length of its header (4 bytes), the header as JSON, and a body.
Source: RocketMQ, remoting protocol; the numbers are its request codes.
"""

from __future__ import annotations

import asyncio
import re
import ssl
import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from itertools import count
from typing import Any

import msgspec

from openmessaging.drivers.retries import Retries
from openmessaging.drivers.rocketmq.accounts import Account, refusal
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.system.supervisor import supervise

DENIED, NO_TOPIC, NOT_FOUND, NO_GROUP = 16, 17, 22, 26
_INVALID = 29
_CLUSTER, _ROUTE, _NOTE, _UNNOTE, _NOTED = 106, 105, 100, 102, 219
_TIMEOUT = 10.0
_MASTERS_AGE = 5.0
_NUMERIC_KEY = re.compile(rb"(?<=[{,])(-?\d+):")
"""Name servers answer with invalid JSON: its numeric keys are unquoted."""


class Answer(msgspec.Struct):
    """A response. Its `code` is 0, or one that the caller accepts."""

    code: int
    remark: str
    fields: dict[str, str]
    body: bytes

    def json(self) -> Any:
        """The body, decoded."""
        try:
            return msgspec.json.decode(self.body)
        except msgspec.DecodeError:
            return msgspec.json.decode(_NUMERIC_KEY.sub(rb'"\1":', self.body))


class _Unreachable(Exception):
    """A server did not answer."""


class Brokers:
    """The brokers that the name servers know, each over one connection.

    `host` and `port` are those of a name server, `others` the addresses of further ones. With `cluster`, the brokers of
    other clusters are left out. All requests raise OMSRuntimeException for a code that is not in `accept`, and
    `Code.SERVICE_NOT_AVAILABLE` when their retries end.
    """

    def __init__(
        self,
        host: str,
        port: int,
        others: Sequence[str] = (),
        *,
        account: Account | None = None,
        tls: ssl.SSLContext | None = None,
        cluster: str = "",
    ) -> None:
        self._names = [f"{host}:{port}", *others]
        self._account = account
        self._tls = tls
        self._cluster = cluster
        self._lines: dict[str, _Connection] = {}
        self._masters: dict[str, str] = {}
        self._listed_at = 0.0
        self.own_topics: set[str] = set()
        """The names of brokers and clusters, which are also those of system topics."""
        self.retries: Retries | None = None
        """How long unreachable servers are retried. With None, as while connecting or after `close`, they are not."""

    async def masters(self) -> dict[str, str]:
        """The addresses of the running master brokers, by name."""
        return await self._patiently(self._listed)

    async def _listed(self) -> dict[str, str]:
        if not self._masters or time.monotonic() > self._listed_at + _MASTERS_AGE:
            try:
                table = _checked(await self._ask_any_name_server(_CLUSTER, {}), ()).json().get("brokerAddrTable") or {}
            except _Unreachable:
                if not self._masters:  # brokers go on without name servers
                    raise
            else:
                self.own_topics = {*table, *(each.get("cluster", "") for each in table.values())}
                self._masters = {
                    name: each["brokerAddrs"]["0"]
                    for name, each in sorted(table.items())
                    if "0" in each["brokerAddrs"] and self._cluster in ("", each.get("cluster"))
                }
            self._listed_at = time.monotonic()
        if not self._masters:
            of = f" of the cluster {self._cluster}" if self._cluster else ""
            raise _Unreachable(f"{self._names[0]} knows no broker{of}")
        return self._masters

    async def ask_all(
        self, code: int, fields: Mapping[str, Any], body: bytes = b"", accept: Collection[int] = ()
    ) -> dict[str, Answer]:
        """Send a request to every running master; returns the responses by name."""

        async def ask() -> dict[str, Answer]:
            masters = await self._listed()
            answers = await together(self._exchange(address, code, fields, body) for address in masters.values())
            return {name: _checked(answer, accept) for name, answer in zip(masters, answers, strict=True)}

        return await self._patiently(ask)

    async def ask_broker(
        self,
        name: str,
        code: int,
        fields: Mapping[str, Any],
        body: bytes = b"",
        accept: Collection[int] = (),
        more: float = 0.0,
    ) -> Answer:
        """Send a request to one master, with `more` seconds of extra timeout."""

        async def ask() -> Answer:
            address = (await self._listed()).get(name)
            if address is None:
                raise _Unreachable(f"the broker {name} has no master")
            return await self._exchange(address, code, fields, body, more)

        return _checked(await self._patiently(ask), accept)

    async def ask_names(self, code: int, fields: Mapping[str, Any], accept: Collection[int] = ()) -> Answer:
        """Ask any name server."""
        return _checked(await self._patiently(lambda: self._ask_any_name_server(code, fields)), accept)

    async def tell_names(self, code: int, fields: Mapping[str, Any], accept: Collection[int] = ()) -> list[Answer]:
        """Send a request to every running name server, since they share nothing."""

        async def ask() -> list[Answer]:
            found = await asyncio.gather(
                *(self._exchange(each, code, fields) for each in self._names), return_exceptions=True
            )
            answers = [_checked(each, accept) for each in found if isinstance(each, Answer)]
            if not answers and isinstance(found[0], BaseException):
                raise found[0]
            return answers

        return await self._patiently(ask)

    async def _ask_any_name_server(self, code: int, fields: Mapping[str, Any]) -> Answer:
        *others, last = self._names
        for address in others:
            try:
                return await self._exchange(address, code, fields)
            except _Unreachable:
                self._names = sorted(self._names, key=address.__eq__)
        return await self._exchange(last, code, fields)

    async def note(self, space: str, name: str) -> None:
        """Store a key in the name servers' KV stores."""
        await self.tell_names(_NOTE, {"namespace": space, "key": name, "value": "1"})

    async def remove_note(self, space: str, name: str) -> None:
        """Remove a key from the name servers' KV stores."""
        await self.tell_names(_UNNOTE, {"namespace": space, "key": name})

    async def noted(self, space: str) -> set[str]:
        """List the keys of a KV namespace."""
        answers = await self.tell_names(_NOTED, {"namespace": space}, (NOT_FOUND,))
        return {key for each in answers if not each.code for key in each.json().get("table") or ()}

    async def holding(self, topic: str) -> set[str]:
        """The names of the brokers that have registered a topic."""
        answer = await self.ask_names(_ROUTE, {"topic": topic}, (NO_TOPIC,))
        return set() if answer.code else {each["brokerName"] for each in answer.json()["queueDatas"]}

    async def ask(self, address: str, code: int, fields: Mapping[str, Any], body: bytes = b"") -> Answer:
        """Send a request to an address."""
        return _checked(await self._patiently(lambda: self._exchange(address, code, fields, body)), ())

    async def _patiently[T](self, ask: Callable[[], Awaitable[T]]) -> T:
        outage = None if self.retries is None else self.retries.begin()
        while True:
            try:
                return await ask()
            except _Unreachable as cause:
                self._listed_at = -_MASTERS_AGE
                step = "Check whether name server and brokers run, and can be reached from here"
                failure = error(Code.SERVICE_NOT_AVAILABLE, str(cause), next_step=step)
                if outage is None:
                    raise failure from cause
                await outage.wait(failure)

    async def _exchange(
        self, address: str, code: int, fields: Mapping[str, Any], body: bytes = b"", more: float = 0.0
    ) -> Answer:
        if address not in self._lines:
            self._lines[address] = _Connection(address, self._tls)
        texts = {name: str(value) for name, value in fields.items()}
        if self._account is not None:
            texts = self._account.signed(texts, body)
        try:
            async with asyncio.timeout(_TIMEOUT + more):
                return await self._lines[address].ask(code, texts, body)
        except ssl.SSLCertVerificationError as cause:
            step = "Give TLS_AUTHORITY; or broker_tls=False, if only the proxies have certificates"
            reason = f"{address}: {cause}"
            raise error(Code.CANNOT_BUILD_AN_ACCESS_POINT, reason, next_step=step, field="TLS") from cause
        except OSError as cause:  # TimeoutError is one
            raise _Unreachable(f"{address}: {str(cause) or 'no answer'}") from cause

    def close(self) -> None:
        """Disconnect."""
        self.retries = None
        for line in self._lines.values():
            line.drop(ConnectionAbortedError("the access point is closed"))


class _Connection:
    """A multiplexed connection to one address, opened on demand."""

    def __init__(self, address: str, tls: ssl.SSLContext | None) -> None:
        self._address = address
        self._tls = tls
        self._connecting = asyncio.Lock()
        self._writer: asyncio.StreamWriter | None = None
        self._reader: asyncio.Task[None] | None = None
        self._waiting: dict[int, asyncio.Future[Answer]] = {}
        self._numbers = count(1)

    async def ask(self, code: int, fields: dict[str, str], body: bytes) -> Answer:
        """Send a request, retrying once if an existing connection breaks. All requests are idempotent."""
        fresh = self._writer is None
        try:
            return await self._exchange(code, fields, body)
        except OSError as failure:
            if fresh or isinstance(failure, ConnectionAbortedError):
                raise
            return await self._exchange(code, fields, body)

    async def _exchange(self, code: int, fields: dict[str, str], body: bytes) -> Answer:
        async with self._connecting:
            if self._writer is None:
                host, _, port = self._address.rpartition(":")
                reader, self._writer = await asyncio.open_connection(host.strip("[]"), int(port), ssl=self._tls)
                read = partial(self._read_responses, reader)
                self._reader = supervise("rocketmq-responses", read, on_failure=self._on_failure)
        number = next(self._numbers)
        header = msgspec.json.encode(
            {"code": code, "language": "JAVA", "version": 0, "opaque": number, "flag": 0, "extFields": fields}
        )
        waiting: asyncio.Future[Answer] = asyncio.get_running_loop().create_future()
        self._waiting[number] = waiting
        try:
            self._writer.write(b"".join((_size(4 + len(header) + len(body)), _size(len(header)), header, body)))
            return await waiting
        finally:
            self._waiting.pop(number, None)

    async def _read_responses(self, reader: asyncio.StreamReader) -> None:
        """Dispatch responses until the connection closes."""
        try:
            while True:
                frame = await reader.readexactly(int.from_bytes(await reader.readexactly(4), "big"))
                end = 4 + (int.from_bytes(frame[:4], "big") & 0xFFFFFF)
                header: dict[str, Any] = msgspec.json.decode(frame[4:end])
                waiting = self._waiting.get(header.get("opaque", 0))
                if waiting is not None and not waiting.done():
                    remark = str(header.get("remark") or header["code"]).splitlines()[0]
                    waiting.set_result(Answer(header["code"], remark, header.get("extFields") or {}, frame[end:]))
        except OSError as cause:
            self.drop(cause)
        except asyncio.IncompleteReadError, msgspec.MsgspecError:
            self.drop(ConnectionResetError("the connection was closed"))

    def _on_failure(self, failure: BaseException) -> None:
        """Drop the connection, because a frame may have been read in part."""
        self.drop(ConnectionAbortedError(f"reading a response failed with {type(failure).__name__}"))

    def drop(self, failure: OSError) -> None:
        """Close the connection and fail pending requests."""
        if self._writer is not None:
            self._writer.transport.abort()
            self._writer = None
        waiting, self._waiting = self._waiting, {}
        for each in waiting.values():
            if not each.done():
                each.set_exception(failure)
        if self._reader is not None:
            self._reader.cancel()


async def together[T](work: Iterable[Awaitable[T]]) -> list[T]:
    """Run requests concurrently. If one fails, cancel the others."""
    tasks = [asyncio.ensure_future(each) for each in work]
    try:
        return await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()


def _size(number: int) -> bytes:
    return number.to_bytes(4, "big")


def _checked(answer: Answer, accept: Collection[int]) -> Answer:
    if not answer.code or answer.code in accept:
        return answer
    raise failure_of(answer)


def failure_of(answer: Answer) -> OMSRuntimeException:
    """Convert an error response to an OMS error."""
    if answer.code == DENIED:
        return refusal("the broker", answer.remark)
    if answer.code in (NO_TOPIC, NO_GROUP):
        reason = f"the broker: {answer.remark}"
        return error(Code.DESTINATION_NOT_FOUND, reason, next_step="Create it, or check the spelling")
    if answer.code == _INVALID:
        return bad_argument(f"the broker: {answer.remark}", next_step="Give another value")
    return error(Code.SERVER_ERROR, f"the broker: {answer.remark} ({answer.code})", next_step="Check the broker's log")
