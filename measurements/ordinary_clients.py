"""Messages with a key and properties beside the clients that people ordinarily use, and listeners beside FastStream."""

import subprocess
import sys
from collections import defaultdict
from importlib.metadata import version
from pathlib import Path
from statistics import median
from typing import NamedTuple

from measurements import client_peers
from measurements.common import BATCH, Table, folder, log_row, main, scaled
from openmessaging.benchmark.servers import SERVERS, BenchServer

ROUNDS = 5
MESSAGES = 30_000
SLOW_MESSAGES = 5_000
"""For the contenders that take many times as long as the others."""
TIMEOUT = 300


class Contender(NamedTuple):
    """A name of `client_peers`, and the messages of one of its rounds."""

    name: str
    messages: int = MESSAGES


class Peer(NamedTuple):
    """A system's usual client, and how it is used."""

    system: str
    contender: Contender
    package: str
    use: str


OURS = Contender("openmessaging")
PEERS = (
    Peer("redis", Contender("redis_py"), "redis", "pipelined, with hiredis"),
    Peer("redis", Contender("redis_py_singly", SLOW_MESSAGES), "redis", "a call for each send and acknowledgement"),
    Peer("kafka", Contender("confluent_kafka"), "confluent-kafka", "idempotent, with reports only of errors"),
    Peer("nats", Contender("nats_py"), "nats-py", "`publish_async` and `fetch`"),
    Peer("rabbitmq", Contender("aio_pika", SLOW_MESSAGES), "aio-pika", "confirmed, on a quorum queue"),
)
FORMS = ("async def", "def")
OUR_LISTENERS = {form: Contender(f"our_listener {form}") for form in FORMS}
FASTSTREAM_LISTENERS = {form: Contender(f"faststream_listener {form}", SLOW_MESSAGES) for form in FORMS}
SYSTEMS_WITH_LISTENERS = ("redis", "kafka")


def microseconds(contender: Contender, server: BenchServer, scale: float) -> float:
    """Run one round of a contender in a new process, and return its CPU time for a message."""
    arguments = contender.name, server.url, str(server.port), str(scaled(contender.messages, scale, BATCH))
    command = [sys.executable, "-m", client_peers.__name__, *arguments]
    return float(subprocess.check_output(command, cwd=Path(__file__).parent.parent, timeout=TIMEOUT))


def medians_on(system: str, scale: float) -> dict[Contender, float]:
    """Measure all contenders of a system in alternating rounds."""
    contenders = [OURS, *(peer.contender for peer in PEERS if peer.system == system)]
    if system in SYSTEMS_WITH_LISTENERS:
        contenders += [*OUR_LISTENERS.values(), *FASTSTREAM_LISTENERS.values()]

    rounds = defaultdict(list)
    with folder() as data, SERVERS[system](data, False) as server:
        for _ in range(scaled(ROUNDS, min(scale, 1))):
            for contender in contenders:
                rounds[contender].append(microseconds(contender, server, scale))
                log_row((system, contender.name, rounds[contender][-1]))

    return {contender: median(figures) for contender, figures in rounds.items()}


def measure(scale: float) -> list[Table]:
    found = {system: medians_on(system, scale) for system in dict.fromkeys(peer.system for peer in PEERS)}

    clients = []
    for peer in PEERS:
        theirs = found[peer.system][peer.contender]
        ours = found[peer.system][OURS]
        clients.append((f"{peer.package} {version(peer.package)}", peer.use, theirs, ours, ours / theirs))

    listeners = []
    for system in SYSTEMS_WITH_LISTENERS:
        for form in FORMS:
            theirs = found[system][FASTSTREAM_LISTENERS[form]]
            ours = found[system][OUR_LISTENERS[form]]
            listeners.append((system, f"`{form}`", theirs, ours, ours / theirs))

    of_clients = (
        "The client's CPU time in µs to send and to receive a message of 1 KiB with a key and two text properties, in "
        f"batches of {BATCH}. The receiver reads the body, the key and one property. All run on uvloop, and this "
        f"library has its default settings. The figures are medians of {scaled(ROUNDS, min(scale, 1))} alternating "
        f"rounds of {scaled(MESSAGES, scale, BATCH):,} messages, or {scaled(SLOW_MESSAGES, scale, BATCH):,} for "
        "the slowest."
    )
    of_listeners = (
        "The same for a listener that does nothing with the messages of a backlog, one at a time, beside FastStream "
        f"{version('faststream')} without its log. On Kafka, FastStream uses aiokafka with automatic commits."
    )
    return [
        Table(of_clients, ("client", "used as", "its CPU", "this library's", "ratio"), clients),
        Table(of_listeners, ("system", "listener", "FastStream's CPU", "this library's", "ratio"), listeners),
    ]


if __name__ == "__main__":
    main(measure)
