"""Pipelined commands, routed to the master that owns their key, with retries across failovers and cluster
redirections."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Sequence
from functools import cache
from hashlib import sha1
from typing import Any, Self

import msgspec
from hiredis import pack_command
from redis.exceptions import AskError, MovedError, NoScriptError, ResponseError, TryAgainError

from openmessaging.drivers.redis.failures import is_passing, translate_error
from openmessaging.drivers.redis.node import Address, Command, ConnectionLost, Node, shown
from openmessaging.drivers.redis.replication import Replicas
from openmessaging.drivers.redis.scripts import UNPACK_ARGUMENTS
from openmessaging.drivers.redis.topology import Topology, announced
from openmessaging.model.spi import Durability

MAX_ARGUMENTS = 3_999
"""The length of a command that every known server accepts. ElastiCache Serverless refuses longer ones."""
_MAX_DETOURS = 6
"""The number of consecutive redirections and script loads after which a call backs off."""
_TEXTS: dict[str, str] = {}
"""Scripts by their digest."""


class _Line:
    """The connection to one server, used by one pipeline at a time."""

    def __init__(self) -> None:
        self.lock = asyncio.Lock()
        self.open: tuple[Node, Replicas] | None = None

    async def drop(self) -> None:
        opened, self.open = self.open, None
        if opened is not None:
            await opened[0].close()


class _Call(msgspec.Struct, eq=False):
    """A pipeline and the replies that it has got so far."""

    commands: Sequence[Command]
    wait: float = 0.0
    confirmed: bool = False
    fixed: Address | None = None
    target: Address | None = None
    answers: list[Any] = []
    left: Sequence[int] = ()
    """The places of the commands that must still run."""
    durability: Durability = Durability.MEMORY
    asking: bool = False
    loading: list[Command] = []

    def __post_init__(self) -> None:
        self.target = self.fixed
        self.answers = [None] * len(self.commands)
        self.left = range(len(self.commands))


class Connection:
    """Connections shared by several tasks. In a cluster, the keys of one call must be in one slot.

    `wait_replicas`: the number of replicas that must acknowledge a write; None: those in sync.
    """

    def __init__(self, topology: Topology, wait_replicas: int | None = None) -> None:
        self.topology = topology
        self._wait_replicas = wait_replicas
        self._lines: dict[Address, _Line] = defaultdict(_Line)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def ask(self, *commands: Command, wait: float = 0.0) -> list[Any]:
        """Run a pipeline that may block for `wait` seconds, once. Return its replies, including error replies.

        Raises ConnectionLost, OMSSecurityException.
        """
        call = _Call(commands, wait)
        await self._attempt(call)
        return call.answers

    async def replies(self, *commands: Command, at: Address | None = None) -> list[Any]:
        """Run idempotent commands, retrying on new connections. Return their replies, including error replies.

        `at` names the server for commands without a key. Raises as `Outage.wait`, and OMSSecurityException.
        """
        return (await self._persist(_Call(commands, fixed=at))).answers

    async def execute(self, *commands: Command, at: Address | None = None) -> list[Any]:
        """As `replies`, but raise the first error reply."""
        return checked(commands, (await self._persist(_Call(commands, fixed=at))).answers)

    async def try_write(self, *commands: Command) -> tuple[list[Any], Durability]:
        """As `replies`, and wait until the replicas have the changes. Also returns the durability reached."""
        call = await self._persist(_Call(commands, confirmed=True))
        return call.answers, call.durability

    async def write(self, *commands: Command) -> tuple[list[Any], Durability]:
        """As `try_write`, but raise the first error reply."""
        call = await self._persist(_Call(commands, confirmed=True))
        return checked(commands, call.answers), call.durability

    async def write_once(self, *commands: Command) -> list[Any]:
        """As `write`, for commands that must not be repeated. Raises ConnectionLost."""
        call = _Call(commands, confirmed=True)
        await self._attempt(call)
        return checked(commands, call.answers)

    def lone_master(self, key: str) -> Address | None:
        """Return the master of a key, if this is connected to it and its writes wait for no replica."""
        address = self.topology.known(key)
        opened = self._lines[address].open
        return None if opened is None or opened[1].wanted else address

    async def close(self) -> None:
        """Disconnect after the running pipelines."""
        for line in list(self._lines.values()):
            async with line.lock:
                await line.drop()

    async def _persist(self, call: _Call) -> _Call:
        outage = None
        while True:
            try:
                await self._attempt(call)
            except ConnectionLost as lost:
                outage = outage or self.topology.retries.begin()
                await outage.wait(lost.error())
                call.target, call.asking = call.fixed, False
            else:
                return call

    async def _attempt(self, call: _Call) -> None:
        """Run the commands that have no reply yet, following redirections."""
        topology = self.topology
        if (watching := topology.watch()) is not None:
            await watching

        key = None
        if topology.sharded:
            key = key_of(call.commands[0])
            if topology.limits_arguments:
                call.commands = [_shorten(command) for command in call.commands]

        for _ in range(_MAX_DETOURS):
            address = call.target or topology.known(key)
            located = call.target is not None
            if not located and self._lines[address].open is None:
                address, located = await topology.locate(key), True
            line = self._lines[address]
            async with line.lock:
                if line.open is None and not (located and address == (call.target or topology.known(key))):
                    raise ConnectionLost(f"the connection to {shown(address)} was lost")  # while this call waited
                try:
                    detour = await self._exchange(call, line, address)
                except BaseException:
                    await line.drop()
                    raise
                if detour is None:
                    return
                if isinstance(detour, AskError):  # MOVED is a subclass
                    call.target = announced(detour.host, detour.port, address)
                    call.asking = not isinstance(detour, MovedError)
                    if not call.asking:
                        topology.moved(detour.slot_id, call.target)
                elif isinstance(detour, TryAgainError):
                    step = "Finish moving the slot: redis-cli --cluster fix"
                    raise ConnectionLost(f"the slot of {key} is being moved", next_step=step)
                elif not isinstance(detour, NoScriptError):
                    await line.drop()  # the next connection looks for the master again
                    raise ConnectionLost(f"{shown(address)}: {detour}", next_step="Check the server's log")
        raise ConnectionLost(f"the nodes disagree about the slot of {key}", next_step="Run redis-cli --cluster check")

    async def _exchange(self, call: _Call, line: _Line, address: Address) -> ResponseError | None:
        """Send the unanswered commands and record their replies. Return the first reply that calls for a retry, such as
        MOVED or NOSCRIPT."""
        node, replicas = line.open or await self._open(line, address)

        left = call.left
        commands = call.commands if len(left) == len(call.commands) else [call.commands[at] for at in left]
        if call.asking:
            commands = [each for command in commands for each in (("ASKING",), command)]
        loading, call.loading = call.loading, []
        questions = replicas.questions() if call.confirmed else []
        answers = await node.ask(*loading, *commands, *questions, wait=call.wait)

        # Take out the replies to the commands that were added above, so that only those of the call remain.
        if questions:
            replicas.note_role(answers.pop())
        if loading:
            checked(loading, [each for each in answers[: len(loading)] if not is_detour(each)])
            del answers[: len(loading)]
        if call.asking:
            checked(commands[::2], answers[::2])
            answers = answers[1::2]

        detour = None
        ran = False
        again = []
        for place, at in enumerate(left):
            answer = call.answers[at] = answers[place]
            if not isinstance(answer, ResponseError):
                ran = True
            elif is_detour(answer):
                detour = detour or answer
                again.append(at)
                if isinstance(answer, NoScriptError):
                    call.loading.append(("SCRIPT", "LOAD", _TEXTS[call.commands[at][1]]))

        if ran and call.confirmed:
            try:
                call.durability = await replicas.confirm()
            except ConnectionLost as lost:
                lost.sent = True
                raise

        call.left = again  # This comes last, so that a write which the replicas have not confirmed is repeated.
        return detour

    async def _open(self, line: _Line, address: Address) -> tuple[Node, Replicas]:
        try:
            async with asyncio.timeout(self.topology.retries.begin().time_to_connect) as timer:
                node = await self.topology.dialer.dial(address)
        except TimeoutError:
            if not timer.expired():
                raise
            raise ConnectionLost(f"{shown(address)} did not answer in time") from None

        opened = line.open = node, Replicas(node, self.topology, self._wait_replicas)
        node.check_master()
        try:
            await opened[1].begin()
        except ConnectionLost as lost:
            lost.sent = False
            raise
        return opened


def is_detour(answer: object) -> bool:
    """Whether a reply asks for its command to be sent again: later, elsewhere, or after loading its script."""
    return isinstance(answer, ResponseError) and (isinstance(answer, AskError | NoScriptError) or is_passing(answer))


def checked(commands: Sequence[Command], answers: list[Any]) -> list[Any]:
    """Return replies, or raise the first error among them."""
    for at, answer in enumerate(answers):
        if isinstance(answer, ResponseError):
            command = commands[at]
            name = "a script" if command[0] == "EVALSHA" else command[0]
            keys = ", ".join(command[3 : 3 + command[2]][:6]) if command[0] == "EVALSHA" else key_of(command)
            raise translate_error(answer, f"{name} on {keys}" if keys else name) from answer
    return answers


def key_of(command: Command) -> str | None:
    """The first key of a command that the driver uses."""
    name = command[0]
    if name == "EVALSHA":
        return str(command[3]) if command[2] else None
    if name == "XREADGROUP":
        return str(command[command.index("STREAMS", 4) + 1])
    if name == "XREAD":
        return str(command[command.index("STREAMS") + 1])
    if name in ("ASKING", "CONFIG", "INFO", "PING", "ROLE", "SCAN", "SCRIPT", "TIME", "WAIT"):
        return None
    return str(command[2 if name in ("XINFO", "XGROUP") else 1])


def script(text: str, keys: Sequence[str], *arguments: str | bytes | int | float) -> Command:
    """Build the EVALSHA command for a Lua script. `Connection` loads the script when a server answers NOSCRIPT."""
    return ("EVALSHA", _digest(text), len(keys), *keys, *arguments)


def _shorten(command: Command) -> Command:
    """Pack the arguments of a script into one if they are too many. Splitting the call would not be atomic."""
    if len(command) <= MAX_ARGUMENTS or command[0] != "EVALSHA":
        return command

    _, digest, key_count, *rest = command
    keys = rest[:key_count]
    packed = pack_command(tuple(rest[key_count:]))
    return script(_unpacking_script(digest), keys, packed)


@cache
def _unpacking_script(digest: str) -> str:
    first_line, _, body = _TEXTS[digest].partition("\n")  # The first line is empty, or has the flags.
    return first_line + UNPACK_ARGUMENTS + body


@cache
def _digest(text: str) -> str:
    digest = sha1(text.encode()).hexdigest()  # noqa: S324 - EVALSHA needs SHA-1
    _TEXTS[digest] = text
    return digest
