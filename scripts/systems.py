"""Which messaging system can do what, from the stored results of the conformance kit."""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import msgspec

from openmessaging.conformance.case import Status
from openmessaging.conformance.report import Report
from openmessaging.conformance.run import all_cases

RESULTS = Path(__file__).parent.parent / "docs" / "reference" / "conformance"
YES, EMULATED, NO = "yes", "(yes)", "no"
SYSTEMS = {
    "embedded": "[Embedded store](../how-to/share-a-directory.md)",
    "oms": "[`oms serve`](../how-to/serve.md)",
    "kafka": "[Kafka](../how-to/kafka.md)",
    "rocketmq": "[RocketMQ](../how-to/rocketmq.md)",
    "pulsar": "[Pulsar](../how-to/pulsar.md)",
    "rabbitmq": "[RabbitMQ](../how-to/rabbitmq.md)",
    "nats": "[NATS](../how-to/nats.md)",
    "redis": "[Redis](../how-to/redis.md)",
    "postgresql": "[PostgreSQL](../how-to/postgresql.md)",
    "sqs": "[SQS](../how-to/sqs.md)",
    "mosquitto": "[MQTT](../how-to/mqtt.md)",
    "artemis": "[Artemis](../how-to/amqp.md)",
}
FEATURES = {
    "keep": "Backlog without a group",
    "key-order": "[Order per key](../how-to/consume-in-parallel.md)",
    "delay": "[Delayed messages](../how-to/delay-and-schedule.md)",
    "recall": "[Cancelling a delayed message](../how-to/delay-and-schedule.md)",
    "expiry": "[Expiry (TTL)](../how-to/delay-and-schedule.md)",
    "priority": "[Priorities](../how-to/prioritise-messages.md)",
    "pause": "[Pausing a group](../how-to/pause-and-limit.md)",
    "rate-limit": "[Rate limit of a group](../how-to/pause-and-limit.md)",
    "redrive": "[Redrive of dead letters](../how-to/dead-letters.md)",
    "filter": "[SQL filters](../how-to/filter-messages.md)",
    "seek": "[Replay by offset or time](../how-to/replay.md)",
    "request-reply": "[Request and reply](../how-to/request-and-reply.md)",
    "prepare": "[Prepared messages](../how-to/exactly-once.md)",
    "transactions": "[Transactions](../how-to/exactly-once.md)",
    "unique": "[Deduplication](../how-to/exactly-once.md)",
    "schedule": "[Schedules](../how-to/delay-and-schedule.md)",
    "table": "[Tables](../how-to/table.md)",
    "routing": "[Routes](../how-to/route-messages.md)",
}

INCIDENTS = {
    "jobs.connection-cut": "Connection cut",
    "jobs.server-restart": "Broker restarted",
    "jobs.worker-added": "Worker added",
    "jobs.worker-removed": "Worker removed",
    "jobs.long-job": "Job outlasts the broker's time limit",
    "jobs.deploy-in-back-off": "Deploy during a back-off",
}
_INCIDENT_MARKS = {
    Status.PASS: YES,
    Status.EMULATED: EMULATED,
    Status.UNDECLARED: NO,
    Status.UNSUPPORTED: NO,
    Status.FAIL: "**fails**",
    Status.SKIPPED: "not tried",
}
"""A case that passes without the capability that it needs is no promise."""


@cache
def reports() -> dict[str, Report]:
    """Return the stored results by the title of their system."""
    stored = {title: path for name, title in SYSTEMS.items() if (path := RESULTS / f"{name}.json").exists()}
    return {title: msgspec.json.decode(path.read_bytes(), type=Report) for title, path in stored.items()}


def _mark(report: Report, feature: str) -> str:
    """A system has a feature when it is declared, a case that needs it has passed, and none has failed."""
    outcomes = report.counts(case.id for case in all_cases() if feature in case.needs)
    if outcomes[Status.FAIL] or not (outcomes[Status.PASS] or outcomes[Status.EMULATED]):
        return NO
    return EMULATED if feature in report.emulated else YES


def systems_table() -> Iterator[str]:
    """A row per feature."""
    yield f"| | {' | '.join(reports())} |"
    yield f"|---|{':-:|' * len(reports())}"
    for feature, title in FEATURES.items():
        yield f"| {title} | {' | '.join(_mark(report, feature) for report in reports().values())} |"


def incidents_table() -> Iterator[str]:
    """A row per system, with the outcome of each case in which jobs go through an incident."""
    yield f"| | {' | '.join(INCIDENTS.values())} |"
    yield f"|---|{':-:|' * len(INCIDENTS)}"
    for title, report in reports().items():
        marks = {each.case: _INCIDENT_MARKS[each.status] for each in report.outcomes}
        system = f"{title} with a `state_url`" if report.has_state_url else title
        yield f"| {system} | {' | '.join(marks.get(case, 'not run') for case in INCIDENTS)} |"


def works_on(features: list[str]) -> str:
    """The systems that have all of the features, as the rest of a guide's line "Works on:"."""
    if unknown := [each for each in features if not any(each in case.needs for case in all_cases())]:
        raise SystemExit(f"A guide names the features {unknown}, which no case needs. Use: {', '.join(FEATURES)}")
    marks = {_name(title): {_mark(report, each) for each in features} for title, report in reports().items()}
    lacking = [name for name in marks if NO in marks[name]]
    having = [name for name in marks if name not in lacking]
    if len(lacking) < len(having) - 1:
        text = "[every system](../reference/systems.md)" + (f" but {_listed(lacking)}" if lacking else "")
    else:
        text = f"{_listed(having)} ([compare systems](../reference/systems.md))"
    if emulated := [name for name in having if EMULATED in marks[name]]:
        text += f". On {_listed(emulated)}, it needs an [emulation](../how-to/emulate.md)"
    return f"{text}."


def _name(title: str) -> str:
    """A system's name within a sentence, without its link."""
    return re.sub(r"\[(.*)\].*", r"\1", title).replace("Embedded", "the embedded")


def _listed(names: list[str]) -> str:
    return " and ".join(filter(None, [", ".join(names[:-1]), names[-1]]))
