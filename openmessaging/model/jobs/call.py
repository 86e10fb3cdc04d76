"""The message that calls a task, and the steps that it carries. `spec/tasks.md` describes it for other languages."""

from __future__ import annotations

import zlib
from enum import StrEnum
from typing import TypeGuard

import msgspec

from openmessaging.model.dead_letter import REDRIVES
from openmessaging.model.message import Message
from openmessaging.model.spi import Backoff

TASK = "task.name"
"""The property that makes a message the call of a task."""
JOB_ID = "task.id"
"""The property with the id of a task's job. Without it, that is the message's id."""
KEY = "task.key"
"""The property with the key under which a job counts against its task's limit."""
MAX_KEY_LENGTH = 128
REQUEUES = "task.requeues"
"""The property that counts how often workers have sent a call again. It is odd while none of them knows its task."""
GROUP = "oms.group"
"""The task of the job that stands for a group of steps."""
JOIN = "oms.join"
"""The task of a message that is no job, but asks a worker whether a group is complete."""
DEFAULT_QUEUE = "tasks"
"""The queue of a task that declares none."""
DEBOUNCED_VERSION = 2
"""The format of a debounced call, which earlier workers would run with its oldest arguments. Most have format 1."""

WORKFLOWS_VERSION = 3
"""The format of a call with packed steps, or in a workflow with an `OutcomesStep`. Earlier workers cannot read it."""

NEWEST_VERSION = WORKFLOWS_VERSION

MAX_AFTER = 20
"""A pending group names only this many of its members, so that its note stays small."""
SecretPaths = list[list[str | int]]
"""Where the JSON of a value has secrets, as the names and indexes that lead to each. An empty path is all of it."""


class Routing(StrEnum):
    """How a job came into its queue, which decides what happens if its task does not declare that queue."""

    CHOSEN = "chosen"
    """The sender chose the queue."""
    MOVABLE = "movable"
    """The sender named no queue, and may send to every one. A worker moves the job to its task's own."""
    UNMOVABLE = "unmovable"
    """The sender named no queue, and may lack the right to the task's own. A worker rejects the job."""
    MOVED = "moved"
    """A worker has moved it here from the default queue."""


class Burst(msgspec.Struct, frozen=True):
    """What a debounced job knows of the enqueues that it stands for."""

    key: str
    """The digest of the unique key that the job holds while further enqueues can join it."""
    run_key: str
    """The digest of the one that it holds from then until its end."""
    until_ms: int
    """When the job is due at the latest."""


class JobAddress(msgspec.Struct, frozen=True):
    """A job's id, with the full name of its queue."""

    id: str
    """The job's id."""
    queue: str
    """The queue's full name."""


class WorkflowPlace(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a job knows of its workflow. Jobs are numbered from 0, and a group comes after its members."""

    key: str
    """The workflow's internal id. It consists of the time of its creation and random digits."""
    size: int
    """The number of the workflow's jobs, including its groups but not its failure handlers."""
    calls: int
    """How many of them call a task."""
    queues: list[str]
    """The queues of its jobs, beginning with that of the last one. Either all names have a namespace, or none has."""
    expires: bool = False
    """Whether one of them has a ttl."""
    number: int = 0
    first: int = 0
    """For a group, the number of the first job in it. Otherwise the job's own."""
    last: int = 0
    """The number of the last job in this job's chain."""
    members: int = 0
    """For a group, the number of its members."""
    tasks: list[str] = []
    """For the last job, the names of all tasks in the workflow."""

    @property
    def is_last(self) -> bool:
        """Whether this is the job whose id stands for the whole workflow."""
        return self.number == self.size - 1


class TaskCall(msgspec.Struct, frozen=True, omit_defaults=True):
    """The body of a task's message. Each argument is written by `values.write`."""

    args: list[msgspec.Raw] = []
    kwargs: dict[str, msgspec.Raw] = {}
    retry: Backoff | None = None
    """None: the task's."""
    max_processing: float | None = None
    """None: the task's. 0: no limit."""
    due_ms: int = 0
    """The time to which its message is delayed."""
    ttl: float | None = None
    """Seconds from `due_ms`, or else from the message's birth, after which no attempt begins."""
    notes: list[str] = []
    """The keys of the notes to delete when the job ends."""
    then: list[TaskStep | GroupStep | OutcomesStep | JoinStep] = []
    version: int = 1
    """Of the format. A worker leaves a call of a later one to another."""
    routing: Routing = Routing.CHOSEN
    secret_args: dict[int, SecretPaths] = {}
    """The secrets in `args`, by position. An empty list says that an argument was searched and has none."""
    secret_kwargs: dict[str, SecretPaths] = {}
    properties: dict[str, str] = {}
    """The user's properties for its message. They are here too because a worker or a relay may make that message."""
    after: list[JobAddress] = []
    """In the note of a pending step, the jobs that it waits for. They are only shown."""
    key: str = ""
    """The key of its task's limit. The message repeats it as a property, where a store reads it."""
    burst: Burst | None = None
    """Set if the job is debounced."""
    part_of: str = ""
    """The id of the job's workflow, which is that of its last job."""
    workflow: WorkflowPlace | None = None
    """None for a lone job, and in a workflow that a release before 0.6.0 has begun."""
    is_handler: bool = False
    """Whether the job is a failure handler. Like any step, it is sent again after a crash, so its start is checked."""
    packed_then: bytes = b""
    """In place of a long `then`, its compressed JSON. Whoever needs the steps calls `packing.with_steps`."""


class TaskStep(msgspec.Struct, frozen=True, omit_defaults=True, tag="run", tag_field="step"):
    """The step that enqueues a job."""

    task: str
    id: str
    queue: str
    call: TaskCall
    delay: float = 0.0
    priority: int | None = None
    takes_result: bool = False
    """Whether it gets the previous step's result first. A failure handler gets the failed job's id and error."""
    on_failure: bool = False
    """Whether it is taken only after an earlier step has failed."""


class GroupStep(msgspec.Struct, frozen=True, omit_defaults=True, tag="group", tag_field="step"):
    """The step that begins several lists of steps at once. Its result is the list of their results."""

    id: str
    queue: str
    """Where its state and notes are kept."""
    members: list[list[TaskStep | GroupStep | OutcomesStep | JoinStep]]
    call: TaskCall = TaskCall()
    """The group's place in its workflow, and the keys of its notes. It has no arguments."""


class OutcomesStep(GroupStep, frozen=True, tag="outcomes"):
    """A group that is done however its members end. Its result is the list of their outcomes."""


class JoinStep(msgspec.Struct, frozen=True, omit_defaults=True, tag="join", tag_field="step"):
    """The last step of a group's member, which tells the group how it has ended."""

    id: str
    queue: str
    index: int
    priority: int | None = None
    is_repair: bool = False
    """Whether the member has failed before, and was retried by hand."""


Steps = list[TaskStep | GroupStep | OutcomesStep | JoinStep]
read_call = msgspec.json.Decoder(TaskCall).decode


def read_call_or_empty(body: bytes | None) -> TaskCall:
    """Decode a call. Returns an empty call if the body is missing or invalid."""
    try:
        return read_call(body or b"{}")
    except ValueError, RecursionError:
        return TaskCall()


def read_debounced_call(body: bytes) -> TaskCall | None:
    """Decode the call of a debounced job. Returns None for any other body, as an interceptor may make one."""
    call = read_call_or_empty(body)
    return call if call.burst is not None else None


def task_name_of(message: Message) -> str | None:
    """The name of the task that a message calls, if it calls one."""
    name = (message.record.properties or {}).get(TASK)
    return name if isinstance(name, str) else None


def is_key(value: object) -> TypeGuard[str]:
    """Whether a value can be the key of a limit."""
    return isinstance(value, str) and 0 < len(value) <= MAX_KEY_LENGTH and value.isprintable()


def job_id_of(message: Message) -> str:
    """The id of a message's job."""
    properties = message.record.properties or {}
    job_id = properties.get(JOB_ID)
    if TASK in properties and job_id and isinstance(job_id, str):
        return job_id

    return message.message_id or ""


def redrives_of(message: Message) -> int:
    """How often a job's attempts have begun anew: it was sent back from the dead letters, or on to another worker."""
    properties = message.record.properties or {}
    total = 0
    for name in (REDRIVES, REQUEUES):
        count = properties.get(name)
        if isinstance(count, int):
            total += count
    return total


def requeues_of(message: Message) -> int:
    """How often workers have replaced a job's message with a copy."""
    count = (message.record.properties or {}).get(REQUEUES)
    return count if isinstance(count, int) else 0


def is_parked(message: Message) -> bool:
    """Whether a message is the copy in which a job waits for a worker that can run it."""
    return requeues_of(message) % 2 == 1


def priority_of(message: Message) -> int | None:
    """The priority that a job was sent with."""
    return (message.record.headers or {}).get("priority")


def due_ms_of(message: Message, call: TaskCall) -> int:
    """When a job was first due."""
    if call.due_ms:
        return call.due_ms

    born_ms = message.get_header("bornTimestamp") or stored_ms(message)
    return born_ms + (message.get_header("delayTime") or 0)


def stored_ms(message: Message) -> int:
    """When a message was stored."""
    found: int = message.get_header("storeTimestamp") or message.get_header("bornTimestamp") or 0
    return found


def id_prefix(queue: str) -> str:
    """How the ids made for a queue begin, so that a lookup need not ask the other queues."""
    return f"{zlib.crc32(queue.rpartition('://')[2].encode()):08x}"
