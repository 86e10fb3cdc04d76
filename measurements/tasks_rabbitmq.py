"""The workloads of `measurements.tasks` on RabbitMQ, with results in Redis, beside Dramatiq and Celery.

`PEERS_PYTHON` names a Python of the same version that has `dramatiq[redis,rabbitmq] celery[redis] hiredis`. Without it,
only this package is measured.
"""

from measurements.common import Table, main
from measurements.task_deployment import CLASSIC_QUEUE, QUORUM_QUEUE, Contender
from measurements.tasks import HEADINGS, rows_of

DRAMATIQ = Contender("dramatiq", CLASSIC_QUEUE, "thread")
CONTENDERS = (
    Contender("openmessaging", QUORUM_QUEUE, "process"),
    Contender("openmessaging", CLASSIC_QUEUE, "process"),
    Contender("openmessaging", CLASSIC_QUEUE, "thread"),
    DRAMATIQ,
    Contender("celery", CLASSIC_QUEUE, "process"),
)
CAPTION = (
    "The workloads and the method are those of the previous section, with the ratio to Dramatiq in brackets. Each "
    "contender has a RabbitMQ of its own, and a Redis with `appendfsync always` for its results. The CPU time includes "
    "both. All senders wait for RabbitMQ's confirmation, and all workers acknowledge after the job. Each library's "
    "default is a durable classic queue, except that ours is a quorum queue. Only ours records that a job waits and "
    "which worker owns it."
)


def measure(scale: float) -> list[Table]:
    return [Table(CAPTION, HEADINGS, rows_of(CONTENDERS, DRAMATIQ, scale))]


if __name__ == "__main__":
    main(measure)
