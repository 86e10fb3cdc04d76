"""The copy that replaces the message of a parked job."""

from types import SimpleNamespace

import msgspec
import pytest

from openmessaging.model.jobs.call import WORKFLOWS_VERSION, TaskCall, read_call
from openmessaging.model.message import Message, Record
from openmessaging.tasks.store.copies import requeued_copy
from openmessaging.tasks.store.interface import JobQueue


def create_message(queue, body, properties):
    return Message(Record(body, None, properties), queue)


@pytest.mark.parametrize("version", [1, WORKFLOWS_VERSION])
def test_parking_a_job_does_not_restart_its_ttl(version):
    queue = JobQueue("default://tasks", "default", 60)
    body = msgspec.json.encode(TaskCall(ttl=60, version=version))
    message = Message(Record(body, None, {}, {"bornTimestamp": 1_000}), queue.name)

    copy = requeued_copy(SimpleNamespace(create_message=create_message), queue, message, "id", parks=True)

    assert read_call(copy.data).due_ms == 1_000
