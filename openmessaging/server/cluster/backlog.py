"""How far a log is behind, in seconds: unlike entries or bytes, that means the same under any load."""

from __future__ import annotations

from collections import deque
from math import inf

_MAX_MARKS = 1_000


class Backlog:
    """Follows an index that should reach another, such as a follower's the leader's commit index."""

    def __init__(self) -> None:
        self.seconds = 0.0
        """For how long the oldest entry that it lacks has been due."""
        self.delay = inf
        """How late the entries were that it reached in the last update; 0 if it lacks none, inf if it reached none."""
        self._marks: deque[tuple[float, int]] = deque()

    def update(self, now: float, reached: int, due: int) -> None:
        """Take a sample. `now` is in monotonic seconds."""
        marks, self.delay = self._marks, inf
        while marks and marks[0][1] <= reached:
            self.delay = now - marks.popleft()[0]
        if due > (marks[-1][1] if marks else reached):
            marks.append((now, due))
        if len(marks) > _MAX_MARKS:  # a member that is down for days
            self._marks = deque(list(marks)[::2])
        self.seconds = now - marks[0][0] if marks else 0.0
        if not marks:
            self.delay = 0.0


class Pace:
    """Whether a node keeps up with its leader. It does not at first, and the way back is stricter than the way out, so
    that readiness does not flap."""

    def __init__(self) -> None:
        self.keeps_up = False
        self.backlog = Backlog()
        self._updated_at = -inf

    def update(self, now: float, reached: int, due: int, limit: float, *, current: bool = True) -> None:
        """Take a sample while a leader is known.

        Args:
            now: monotonic seconds.
            reached: the node's commit index.
            due: the leader's.
            limit: the seconds by which it may be behind.
            current: whether it has an entry of this leader, before whose first commit `due` may be far too low.
        """
        self.backlog.update(now, reached, due)
        if self.backlog.seconds > limit or now - self._updated_at > limit:  # it may have missed much meanwhile
            self.keeps_up = False
        if current and self.backlog.delay <= limit / 2:
            self.keeps_up = True
        self._updated_at = now
