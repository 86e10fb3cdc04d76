"""The latency of one user's sends while another sends far beyond its quota, or floods a namespace that has a limit."""

from __future__ import annotations

import asyncio
import subprocess

import openmessaging as oms
from measurements.common import (
    Table,
    call,
    cpu_seconds,
    main,
    percentile,
)
from measurements.connections import sent
from openmessaging.endpoint.security.passwords import generate_token
from openmessaging.endpoint.security.quotas import Quota
from openmessaging.endpoint.security.users import Token, User, changing
from openmessaging.testing.servers import OmsServer

RATE, SENDERS, QUOTA = 500, 64, 2000
NAMESPACE, BACKLOG_MB = "other", 20


def user(path: str, name: str, quota: Quota) -> str:
    """Add a user who may send and set limits, and return its token."""
    number, token, kept = generate_token()
    with changing(path) as users:
        users.users[name] = User(grants=["send,manage *", "admin *"], quota=quota, tokens={number: Token(kept, 0)})
    return token


def flood(url: str, token: str, queue: str, size_bytes: int) -> None:
    """Send until ended, and print a line at the first refusal."""
    refused = False

    async def sender(producer: oms.Producer) -> None:
        nonlocal refused
        while True:
            try:
                await producer.send(producer.create_message(queue, bytes(size_bytes)))
            except oms.OMSRuntimeException as failure:
                if failure.code != 1502:
                    raise
                if not refused:
                    refused = True
                    print("refused", flush=True)

    async def senders() -> None:
        async with oms.connect(url, {"ACCOUNT_KEY": token}) as access_point, access_point.create_producer() as producer:
            await asyncio.gather(*map(sender, [producer] * SENDERS))

    asyncio.run(senders())


async def latencies(
    server: OmsServer, calm: str, loud: str, careless: str, seconds: float
) -> list[tuple[str | float, ...]]:
    async def row(name: str) -> tuple[str | float, ...]:
        before = cpu_seconds(server.process.pid)
        taken = await sent([producer], RATE, seconds)
        share = (cpu_seconds(server.process.pid) - before) / seconds
        return name, percentile(taken, 0.5), percentile(taken, 0.99), round(100 * share)

    async def beside(name: str, token: str, queue: str, size_bytes: int) -> tuple[str | float, ...]:
        command = call(flood, server.url, token, queue, size_bytes)
        other = await asyncio.create_subprocess_exec(*command, stdout=subprocess.PIPE)
        try:
            assert await other.stdout.readline(), "the other user was never refused"
            return await row(f"beside {SENDERS} senders {name}")
        finally:
            other.terminate()
            await other.wait()

    async with oms.connect(server.url, {"ACCOUNT_KEY": calm}) as mq, mq.create_producer() as producer:
        await mq.resource_manager().create_namespace(NAMESPACE, max_backlog_bytes=BACKLOG_MB * 1_000_000)
        await sent([producer], RATE, seconds / 4)
        return [
            await row("alone"),
            await beside(f"of a user with a quota of {QUOTA:,} a second", loud, "flooded", 100),
            await beside(f"to a namespace that is full at {BACKLOG_MB} MB", careless, f"{NAMESPACE}://flooded", 10_000),
            await row("alone again"),
        ]


def measure(scale: float) -> list[Table]:
    server, seconds = OmsServer(), max(0.2, 3 * scale)
    server.store.mkdir()
    users = str(server.store / "users.json")
    calm, loud = user(users, "calm", Quota()), user(users, "loud", Quota(messages_per_s=QUOTA))
    careless = user(users, "careless", Quota())
    with server:
        rows = asyncio.run(latencies(server, calm, loud, careless, seconds))
    caption = f"{RATE} sends a second to `oms serve`, synced, for {seconds:g} s. Times count from when a send was due."
    return [Table(caption, ("a user", "p50, ms", "p99", "server's CPU, % of a core"), rows)]


if __name__ == "__main__":
    main(measure)
