"""What killed processes have said, checked for loss, repeats and order."""

from collections import Counter

from openmessaging.chaos.queue_history import QueueHistory


class Findings:
    """The reports of all processes in the order of their events, and what went wrong."""

    def __init__(self) -> None:
        self.errors: list[str] = []
        self.counts: Counter[str] = Counter()
        self._history = QueueHistory()

    def record(self, kind: str, key: str, number: int, offset: str | None = None) -> None:
        """S: a send returned. R: a message was received. A: its acknowledgement is on disk."""
        self.counts[kind] += 1
        if kind in "SR":  # a killed sender may not have lived to report a message that arrives
            self._history.sent(key, number)
        if kind == "R":
            self._history.delivered(key, number, offset)
        elif kind == "A":
            self._history.acknowledged(key, number)

    def check(self) -> None:
        """Add the broken guarantees to `errors`, once the queue is drained."""
        if not (verdict := self._history.check()).valid:
            self.errors.append(str(verdict))

    def __str__(self) -> str:
        return (
            f"{self.counts['S']:,} acknowledged sends, {self.counts['R']:,} deliveries, "
            f"{self._history.check().redelivered:,} of them again, {self.counts['A']:,} acknowledgements on disk"
        )
