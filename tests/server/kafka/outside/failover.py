"""Sends the numbers 0, 1, 2 and so on through an application while the cluster loses its leader again and again."""

import threading
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

from openmessaging.testing.servers import LocalCluster
from tests.server.kafka.outside.programs import Application
from tests.server.kafka.outside.topics import PATIENCE, Reader
from tests.waiting import until

KILLS = 5
STRIDE = 500
"""How many new numbers pass through the application before each kill, and after the last."""
PACE = 0.004
"""Seconds between two numbers."""


class Flow:
    """`send` gives a number to the application; `numbers` finds those in a value of the topic `output`."""

    def __init__(
        self,
        cluster: LocalCluster,
        application: Application,
        send: Callable[[int], object],
        numbers: Callable[[bytes], Iterable[int]],
    ) -> None:
        self.sent = 0
        self._cluster, self._application, self._send, self._numbers = cluster, application, send, numbers
        self._reader = Reader(cluster.bootstrap_servers, "output")
        self._arrived: set[int] = set()

    def close(self) -> None:
        self._reader.close()

    def kill_leaders(self, meanwhile: Callable[[int], object] = lambda _kill: None) -> None:
        """Send numbers through all the kills. `meanwhile` is called right after each, with its number from 1."""
        with self._sending():
            self._await_progress()
            for kill in range(1, KILLS + 1):
                self._cluster.leader().kill()
                meanwhile(kill)
                self._cluster.leader()  # another node, as the killed one is still down
                self._cluster.start()
                self._await_progress()

    def results(self) -> list[bytes]:
        """Wait for every number, end the application, and return all that it committed."""
        until(lambda: sorted(set(range(self.sent)) - self._poll()), lambda lost: not lost, seconds=PATIENCE)
        self._application.stop()
        with closing(Reader(self._cluster.bootstrap_servers, "output")) as late:
            records = late.to_the_end()
        assert self._reader.to_the_end() == records, "a reader saw something else during the kills"
        print(f"{self.sent} numbers sent, {len(records)} records committed")
        return list(records.values())

    def doubled(self) -> list[int]:
        """The numbers that are more than once among the `results`."""
        counts = Counter(number for value in self.results() for number in self._numbers(value))
        return [number for number, times in counts.items() if times > 1]

    def _await_progress(self) -> None:
        goal = self.sent + STRIDE
        until(lambda: max(self._poll(), default=0), lambda highest: highest >= goal, seconds=PATIENCE)

    def _poll(self) -> set[int]:
        self._application.check()
        self._arrived.update(*map(self._numbers, self._reader.poll()))
        return self._arrived

    @contextmanager
    def _sending(self) -> Iterator[None]:
        enough = threading.Event()

        def send() -> None:
            while not enough.wait(PACE):
                self._send(self.sent)
                self.sent += 1

        with ThreadPoolExecutor(1) as pool:
            sender = pool.submit(send)
            try:
                yield
            finally:
                enough.set()
                sender.result()
