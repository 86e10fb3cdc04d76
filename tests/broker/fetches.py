"""A waiting fetch for tests that have no server."""

from openmessaging.broker.receiving.direct import WaitingFetch


class CallbackFetch(WaitingFetch):
    """A fetch that calls `wake` when it is woken, and `take` with a direct delivery."""

    def __init__(self, wake, loop, take, max_messages, remote):
        super().__init__(loop, max_messages, remote, 0)
        self.wake = wake
        self.take = take
