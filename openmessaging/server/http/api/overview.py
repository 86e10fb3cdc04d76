"""Endpoints for broker totals, disk use and live rates."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from typing import Any

import msgspec

from openmessaging.broker.maintenance.live import Holder
from openmessaging.broker.maintenance.statistics import QueueTotals
from openmessaging.endpoint.security import Action
from openmessaging.model.destination import DEAD_LETTER_SUFFIX, DEFAULT_NAMESPACE, full_name
from openmessaging.model.errors import OMSDestinationException
from openmessaging.runtime.aio.admin.dead_letters import GROUP as REDRIVE_GROUP
from openmessaging.server.http.auth import require
from openmessaging.server.http.protocol.request import Request, Response
from openmessaging.server.http.protocol.router import Route, tagged
from openmessaging.server.http.protocol.streams import EVENT_STREAM, event, event_stream
from openmessaging.server.rates import RateSampler, Sample, Series
from openmessaging.system.threads import in_thread
from openmessaging.wire import software


class Overview(msgspec.Struct, rename="camel"):
    """Sums over the queues that the client may see."""

    version: str
    """The version of the server's software."""
    user: str
    """The caller's user name."""
    started_ms: int
    """When the server started, in milliseconds since the epoch."""
    capabilities: list[str]
    """The names of the optional features that the messaging system supports."""
    queues: int
    """The number of queues."""
    messages: int
    """Messages that can be read."""
    delayed: int
    """Messages that are not due yet."""
    lag: int
    """Messages not settled, over all groups, and those that wait for the first group of their queue."""
    in_flight: int
    """Messages delivered and not yet settled."""
    dead_letters: int
    """Dead letters that were not sent back."""
    problems: list[str]
    """Why the server is not ready, as in `/readyz`, and why its maintenance is stuck."""


class DiskUsage(msgspec.Struct, rename="camel"):
    """What holds the store's space, among the queues that the client may see."""

    log_bytes: int | None
    """The size of the log in bytes, or null unless the client may see all queues."""
    live_bytes: int
    """Bytes of the messages that are still needed."""
    holders: list[Holder]
    """The hundred largest holders of space."""


class RatesQuery(msgspec.Struct, forbid_unknown_fields=True):
    """Selection of rates."""

    queue: str = ""
    """One queue; without it, all together."""
    namespace: str = DEFAULT_NAMESPACE
    """Namespace of an unqualified queue name."""
    stream: bool = False
    """Answer with server-sent events: `series` at once, then a `sample` each second."""


async def overview(request: Request) -> Overview:
    """GET /v1/overview"""
    node: Any = request.app.node
    seen = request.driver.totals()
    return Overview(
        software(),
        request.identity.name,
        node.started_ms,
        sorted(request.driver.capabilities),
        len(seen),
        sum(each.messages for each in seen),
        sum(each.delayed for each in seen),
        sum(each.lag for each in seen),
        sum(each.in_flight for each in seen),
        sum(
            [await _letters(request, each) for each in seen if each.name.endswith(DEAD_LETTER_SUFFIX) and each.messages]
        ),
        [*node.health().reasons, *_stuck_maintenance(request)],
    )


def _stuck_maintenance(request: Request) -> list[str]:
    runner = request.app.node.driver.runner
    reason = runner.maintenance_watch.stuck if runner else None
    if reason is None:
        return []

    problem = "maintenance is stuck, so disk space may not be freed"
    may_see_all_queues = request.identity.mask("") & Action.LOOK
    return [f"{problem}: {reason}" if may_see_all_queues else problem]


async def _letters(request: Request, totals: QueueTotals) -> int:
    """Count what `dead_letters` lists: only a redrive takes a dead letter away, not a group that reads it."""
    try:
        queue = await request.driver.describe_queue(totals.name)
        redriven = REDRIVE_GROUP in queue.groups
        return (await request.driver.describe_group(queue.name, REDRIVE_GROUP)).lag if redriven else queue.messages
    except OMSDestinationException:  # deleted meanwhile
        return 0


async def disk(request: Request) -> DiskUsage:
    """GET /v1/disk"""
    seen = {each.name for each in request.driver.totals()}
    runner = request.app.node.driver.runner
    if runner is None:
        return DiskUsage(None, 0, [])
    log_bytes = None
    if request.identity.mask("") & Action.LOOK:
        log_bytes = runner.storage.max_position() - runner.storage.min_position()
        seen.add("")
    holders = [each for each in await in_thread(runner.live.holders) if each.queue in seen]
    return DiskUsage(log_bytes, sum(each.live_bytes for each in holders), holders[:100])


async def rates(request: Request) -> Series | Response:
    """GET /v1/rates"""
    query: RatesQuery = request.query
    queue = full_name(query.queue, query.namespace) if query.queue else None
    if queue is None:
        require(request, Action.LOOK, "see the rates of all queues")
    else:
        await request.driver.describe_queue(queue)
    sampler: RateSampler = request.app.sampler
    if not query.stream:
        return sampler.rates.series(queue)
    return event_stream(_events(sampler, queue))


async def _events(sampler: RateSampler, queue: str | None) -> AsyncGenerator[bytes]:
    yield _event("series", sampler.rates.series(queue))
    newest = sampler.rates.newest(queue)
    if newest is not None:
        yield _event("now", newest)
    while await sampler.next():
        newest = sampler.rates.newest(queue)
        if newest is not None:
            yield _event("sample", newest)


def _event(name: str, value: Series | Sample) -> bytes:
    return event(msgspec.json.encode(value).decode(), name)


ROUTES: list[Route] = tagged(
    "server",
    Route(
        name="getOverview", method="GET", path="/v1/overview", handler=overview, answer=Overview,
        summary="Totals of all queues",
        description="Only queues that the user may see count.",
    ),
    Route(
        name="getDiskUsage", method="GET", path="/v1/disk", handler=disk, answer=DiskUsage,
        summary="What holds the disk space",
        description="Only queues that the user may see count.",
    ),
    Route(
        name="getRates", method="GET", path="/v1/rates", handler=rates, query=RatesQuery, answer=Series,
        errors=(1403, 1404), answer_media={EVENT_STREAM: (Series, Sample)},
        summary="Rates, backlog and latency of the last minutes",
    ),
)  # fmt: skip
