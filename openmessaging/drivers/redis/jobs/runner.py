"""Runs the table's scripts, and repeats those that ask for another step or for a fresh description of their queues."""

from __future__ import annotations

from collections.abc import Container, Sequence
from typing import Any

import msgspec

from openmessaging.drivers.partial import closed
from openmessaging.drivers.redis import names
from openmessaging.drivers.redis.catalog import Catalog
from openmessaging.drivers.redis.codec import Argument
from openmessaging.drivers.redis.connection import Connection, script
from openmessaging.drivers.redis.failures import translate_error
from openmessaging.drivers.redis.jobs import scripts
from openmessaging.drivers.redis.jobs.layout import Feed, Feeds, Layout, Status, find_feeds
from openmessaging.drivers.redis.jobs.scripts import Script, text_of
from openmessaging.drivers.redis.jobs.signals import Signals

_MAX_STALE = 3
"""How often a call describes its queues anew before it gives up."""

_encode = msgspec.json.Encoder().encode
_read_status = msgspec.json.Decoder(Status).decode


class Call(msgspec.Struct):
    """One call of a script. All its queues and keys are in one slot."""

    script: Script
    queues: Sequence[str]
    request: dict[str, Any] = {}
    arguments: Sequence[Argument] = ()
    feeds: Sequence[Feed] = ()
    """Those that it uses without the help of a table."""
    destinations: Container[str] = ()
    """The queues that must exist, and are created on first use."""
    overtakes: bool = False
    """Whether it borrows the catalog's connection, so that it need not wait for the answer to the previous call."""
    unsent_copies: list[Any] = []
    """After the call, the queue, kind and fields of each record that is yet to be copied to another slot."""


class Runner:
    """Runs scripts on one connection to each master."""

    def __init__(self, catalog: Catalog, connection: Connection) -> None:
        self.catalog = catalog
        self.connection = connection
        self.shared: set[str] = set()
        """The queues with feeds in other slots that clients which emulate are known to use."""
        self._layouts: dict[str, Layout] = {}
        self._feeds: dict[tuple[str, str], tuple[Layout, Feeds]] = {}
        self._signals: dict[str, Signals] = {}
        self._is_closed = False

    async def layout(self, name: str, *, must_exist: bool = False) -> Layout:
        """Return a queue's layout, which scripts check. With `must_exist`, raises as `Catalog.provide`."""
        layout = self._layouts.get(name)
        if must_exist:
            provided = await self.catalog.provide(name)
            if layout is None or layout.streams != provided.streams:
                layout = self._layouts[name] = Layout(provided.keys, provided)

        return layout or await self._look_up(name)

    async def _look_up(self, name: str) -> Layout:
        queue = await self.catalog.look_up(name)
        keys = await self.catalog.keys_of(name) if queue is None else queue.keys
        layout = self._layouts[name] = Layout(keys, queue)
        return layout

    async def feeds(self, name: str, group: str) -> Feeds:
        """Return the feeds of one group of a queue."""
        layout = await self.layout(name)
        known = self._feeds.get((name, group))
        if known is None or known[0] is not layout:
            known = self._feeds[name, group] = layout, await find_feeds(self.catalog, layout, group)
        return known[1]

    def signals(self, layout: Layout) -> Signals:
        """Return the reader of the streams in a queue's slot."""
        prefix = layout.keys.prefix
        if prefix not in self._signals:
            self._signals[prefix] = Signals(self.connection, prefix)
        return self._signals[prefix]

    async def status(self, name: str) -> Status:
        """Return what the server knows of a queue's table."""
        return _read_status(await self.run(Call(scripts.STATUS, [name])))

    async def run(self, call: Call) -> Any:
        """Run a script that ends in `run`, and return its result. Raises as `Connection.write`."""
        stale = 0
        while stale < _MAX_STALE:
            layouts = [await self.layout(name, must_exist=name in call.destinations) for name in call.queues]
            status, result, created, copies = await self._send(call, layouts)

            call.unsent_copies += copies
            for name in created:
                await self.register(name.decode())

            if status == b"done":
                return result
            if status == b"stale":
                stale += 1
                for name in call.queues:
                    await self._look_up(name)

        raise translate_error("OMSCHANGED", ", ".join(call.queues))

    async def run_on_feed(self, code: Script, feed: Feed, **request: Any) -> Any:
        """Run a script that uses one feed and no table, and return its reply."""
        return await self._send(Call(code, [], {"feed": feed, **request}, feeds=[feed]), [])

    async def register(self, name: str) -> None:
        """List a queue among those that have a table. A full server refuses that, until the next adoption."""
        await self.connection.try_write(("SADD", names.JOB_QUEUES, name))

    async def _send(self, call: Call, layouts: list[Layout]) -> Any:
        if self._is_closed:
            raise closed()

        keys = []
        descriptions = []
        for layout in layouts:
            keys += layout.declared
            descriptions.append(layout.descriptions[layout.keys.queue in self.shared])

        prefix = layouts[0].keys.prefix if layouts else call.feeds[0].prefix
        request = {"prefix": prefix, "queues": descriptions, **call.request}
        if call.feeds:
            request["first_stream"] = len(keys) + 1
            keys += [feed.stream for feed in call.feeds]
            keys += [call.feeds[0].config, f"{prefix}job-absent"]  # See `Layout.declared`.
            request["last_stream"] = len(keys) - 2

        command = script(text_of(call.script), keys, _encode(request), *call.arguments)
        connection = self.catalog.connection if call.overtakes else self.connection
        if not call.script.is_repeatable:
            (reply,) = await connection.write_once(command)
        elif call.script.is_confirmed:
            (reply,), _ = await connection.write(command)
        else:
            (reply,) = await connection.execute(command)
        return reply

    async def close(self) -> None:
        """Disconnect, and refuse further calls."""
        self._is_closed = True
        for signals in list(self._signals.values()):
            await signals.close()
        await self.connection.close()
