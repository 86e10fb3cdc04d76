"""What a user notices of another one who sends far more than his quota lets him.

    python -m benchmarks.neighbour [--rate 500] [--seconds 4] [--senders 64] [--quota 2000]

One user sends at a rate, each send timed from when it was due until it was acknowledged (synced first). Then another
one with a quota, in a process of its own, sends as fast as so many senders can. Bar: a p99 of at most twice the
one alone. The second run alone shows how much the machine itself changes.
"""

from __future__ import annotations

import argparse
import asyncio
import subprocess
import sys

import openmessaging as oms
from benchmarks.connections import sent
from benchmarks.http_front import cpu_seconds
from openmessaging.serving.security.passwords import generate_token
from openmessaging.serving.security.quotas import Quota
from openmessaging.serving.security.users import Token, User, changing
from openmessaging.testing.servers import OmsServer


def user(path: str, name: str, quota: Quota) -> str:
    """Add one who may send; his token."""
    number, token, kept = generate_token()
    with changing(path) as users:
        users.users[name] = User(grants=["send,manage *"], quota=quota, tokens={number: Token(kept, 0)})
    return token


async def flood(url: str, token: str, senders: int) -> None:
    """Send until ended; says so when it is refused for the first time."""
    refused = False
    async with oms.connect(url, {"ACCOUNT_KEY": token}) as access_point, access_point.create_producer() as producer:

        async def one() -> None:
            nonlocal refused
            while True:
                try:
                    await producer.send(producer.create_message("flooded", bytes(100)))
                except oms.OMSRuntimeException as failure:
                    if failure.code != 1502:
                        raise
                    if not refused:
                        refused = True
                        print("refused", flush=True)

        await asyncio.gather(*(one() for _ in range(senders)))


async def measure(options: argparse.Namespace, url: str, server: int, calm: str, loud: str) -> None:
    """Alone, beside the other, alone."""
    async with oms.connect(url, {"ACCOUNT_KEY": calm}) as access_point, access_point.create_producer() as producer:
        await sent([producer], options.rate, 1)
        for name in ("alone", "beside a flood", "alone again"):
            command = (sys.executable, "-m", "benchmarks.neighbour", "--flood", url, loud, "--senders")
            other = None
            if name == "beside a flood":
                other = await asyncio.create_subprocess_exec(*command, str(options.senders), stdout=subprocess.PIPE)
                assert other.stdout is not None
                await other.stdout.readline()
            before = cpu_seconds(server)
            taken = await sent([producer], options.rate, options.seconds)
            share = (cpu_seconds(server) - before) / options.seconds
            if other is not None:
                other.terminate()
                await other.wait()
            p50, p99 = taken[len(taken) // 2], taken[int(0.99 * (len(taken) - 1))]
            print(f"{name:<16} p50 {p50:7.2f} ms   p99 {p99:7.2f} ms   server {share:4.0%} of a core", flush=True)


def main(options: argparse.Namespace) -> None:
    """Serve and measure."""
    server = OmsServer()
    server.store.mkdir()
    users = str(server.store / "users.json")
    calm = user(users, "calm", Quota())
    loud = user(users, "loud", Quota(messages_per_s=options.quota))
    with server:
        asyncio.run(measure(options, server.url, server.process.pid, calm, loud))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rate", type=int, default=500)
    parser.add_argument("--seconds", type=float, default=4)
    parser.add_argument("--senders", type=int, default=64)
    parser.add_argument("--quota", type=float, default=2000)
    parser.add_argument("--flood", nargs=2, metavar=("URL", "TOKEN"), help=argparse.SUPPRESS)
    parsed = parser.parse_args()
    if parsed.flood:
        where, shown = parsed.flood
        asyncio.run(flood(where, shown, parsed.senders))
    else:
        main(parsed)
