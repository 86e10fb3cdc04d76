"""The due jobs of one priority, and the order in which their lanes are served."""

from __future__ import annotations

from array import array
from collections import OrderedDict
from heapq import heappop, heappush

Lane = tuple[str, str]
"""A task and a key. The key is empty if the limit is the whole task's."""
Job = int
"""A message's offset and partition number in one integer, so that a waiting job takes eight bytes."""

# Jobs without a limit are kept in lanes too, which have no task and never close.
UNLIMITED: Lane = ("", "new")
UNLIMITED_RETRIES: Lane = ("", "retries")
UNREADABLE: Lane = ("", "unreadable")

_PARTITIONS = 1 << 16
_CHUNK_JOBS = 1_024


def job_at(offset: int, number: int) -> Job:
    """Return the job at an offset of the partition with a number."""
    return offset * _PARTITIONS + number


def place_of(job: Job) -> tuple[int, int]:
    """Return a job's offset and the number of its partition."""
    return divmod(job, _PARTITIONS)


def has_limit(lane: Lane) -> bool:
    """Return whether a lane is that of a task with a limit."""
    return bool(lane[0])


class _Backlog:
    """Holds a lane's due jobs. Those that have come back go first, since their messages are the older ones."""

    __slots__ = ("_chunks", "_returned")

    def __init__(self) -> None:
        self._chunks: list[array[Job]] = []
        self._returned: list[Job] | None = None

    def __bool__(self) -> bool:
        return bool(self._chunks or self._returned)

    def append(self, job: Job) -> None:
        if self._chunks and len(self._chunks[-1]) < _CHUNK_JOBS:
            self._chunks[-1].append(job)
        else:
            self._chunks.append(array("Q", [job]))

    def put_back(self, job: Job) -> None:
        if self._returned is None:
            self._returned = []
        heappush(self._returned, job)

    def pop(self) -> Job:
        if self._returned:
            return heappop(self._returned)

        job = self._chunks[0].pop(0)
        if not self._chunks[0]:
            del self._chunks[0]
        return job


class Round:
    """Lets the open lanes of a priority take turns. Jobs without a limit get every other turn."""

    def __init__(self) -> None:
        self._backlogs: dict[Lane, _Backlog | Job] = {}
        """A lone job stands for itself, so that the garbage collector need not walk an object for each key."""
        self._limited: OrderedDict[Lane, None] = OrderedDict()
        self._unlimited: OrderedDict[Lane, None] = OrderedDict()
        self._limited_is_next = True

    def __contains__(self, lane: Lane) -> bool:
        return lane in self._backlogs

    def append(self, lane: Lane, job: Job) -> None:
        """Add a job that was never delivered."""
        if lane in self._backlogs:
            self._backlog(lane).append(job)
        else:
            self._backlogs[lane] = job

    def put_back(self, lane: Lane, job: Job) -> None:
        """Add a job that has come back."""
        self._backlog(lane).put_back(job)

    def set_open(self, lane: Lane, is_open: bool) -> None:
        """Take a lane out of the round, or add it at the end if it has jobs and is not in it yet."""
        if is_open and lane in self._backlogs:
            self._line_of(lane)[lane] = None
        else:
            self._line_of(lane).pop(lane, None)

    def next_lane(self) -> Lane | None:
        """Return the lane whose turn it is, or None if none is open."""
        if self._limited_is_next:
            return next(iter(self._limited or self._unlimited), None)
        return next(iter(self._unlimited or self._limited), None)

    def pop(self, lane: Lane) -> Job:
        """Take a lane's first job. That does not end its turn, since the job may have expired."""
        backlog = self._backlogs[lane]
        if isinstance(backlog, _Backlog):
            job = backlog.pop()
            if backlog:
                return job
        else:
            job = backlog

        del self._backlogs[lane]
        self.set_open(lane, False)
        return job

    def end_turn(self, lane: Lane) -> None:
        """Move a lane to the end of the round."""
        self._limited_is_next = not has_limit(lane)
        if lane in self._line_of(lane):
            self._line_of(lane).move_to_end(lane)

    def undo_turn(self, lane: Lane, job: Job) -> None:
        """Give a lane its job and its turn back."""
        self.put_back(lane, job)
        self.set_open(lane, True)
        self._line_of(lane).move_to_end(lane, last=False)
        self._limited_is_next = has_limit(lane)

    def _backlog(self, lane: Lane) -> _Backlog:
        present = self._backlogs.get(lane)
        if isinstance(present, _Backlog):
            return present

        backlog = self._backlogs[lane] = _Backlog()
        if present is not None:
            backlog.append(present)
        return backlog

    def _line_of(self, lane: Lane) -> OrderedDict[Lane, None]:
        return self._limited if has_limit(lane) else self._unlimited
