"""A replica on the real network: its directory's lock, its connections and its threads.

A commit needs no thread switch. The leader's flushing thread sends, syncs and reads the replies, and on a follower the
thread of the connection syncs and answers. Three more threads keep time, sync for elections, and move files.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from functools import partial
from random import Random

from openmessaging.ledger.config import ClusterConfig, split_address
from openmessaging.ledger.messages import CONTROL, ENTRIES, REPLIES
from openmessaging.ledger.peers import check
from openmessaging.ledger.peers.frames import FrameReader, encode_frame
from openmessaging.ledger.peers.handshake import Hello, Identity, PeerTls
from openmessaging.ledger.peers.listener import Incoming, Listener
from openmessaging.ledger.peers.outgoing import Outgoing
from openmessaging.ledger.peers.replies import Replies
from openmessaging.ledger.replica import Replica
from openmessaging.model.access_point import is_loopback
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.storage.lock import StoreLock
from openmessaging.system.clock import Flag, SystemClock
from openmessaging.system.disk import Disk, SystemDisk
from openmessaging.system.heap import keep_buffers_on_heap
from openmessaging.system.supervisor import SupervisedThread, report_failure

_FORWARDED = 5
"""The channel for the messages of the log's user."""
_TICK = 0.02
_HAND_OVER_TIMEOUT = 2.0


class Node:
    """A running node.

    Args:
        secret: shared by all nodes; required unless the node listens on loopback.
        tls: the contexts for accepting and for dialling.
        listen: the address to bind, if it is not the node's own in `config.peers`.
        peer_timeout: seconds for each step of a handshake or a link check.

    Raises:
        OMSRuntimeException: `Code.SERVICE_NOT_AVAILABLE` if the directory or the port is in use; `Code.BAD_PARAMETER`
            and `Code.STORAGE_SERVICE_ERROR` as `Replica`.
    """

    def __init__(
        self,
        config: ClusterConfig,
        node: str,
        directory: str,
        *,
        secret: bytes | None = None,
        tls: PeerTls | None = None,
        listen: str | None = None,
        segment_bytes: int = 64 << 20,
        disk: Disk | None = None,
        peer_timeout: float = 3.0,
    ) -> None:
        if node not in config.peers:
            step = f"Add it with its address, or choose one of {', '.join(config.peers)}"
            raise bad_argument(f"node {node!r} is not among the peers", next_step=step)
        listen = listen or config.peers[node]
        if not secret and not is_loopback(split_address(listen)[0]):
            reason = f"without a secret, anybody who reaches {listen} could rewrite the log"
            raise bad_argument(reason, next_step="Give all nodes the same secret, such as 32 random bytes")
        self._peers = config.peers
        self._identity = Identity(config.name, node, config.peers[node], secret or b"", tls, peer_timeout)
        self.clock: Callable[[], float] = time.time
        """The wall clock that link checks compare."""
        self.note = ""
        """What a peer's link check is told about this node."""
        self.on_forwarded: Callable[[str, bytes], object] = lambda *_: None
        """Gets the sender and the message of a peer's `forward`, on the thread of its connection."""
        self._announced: dict[str, str] = {}
        self._outgoing: dict[tuple[str, int], Outgoing] = {}
        self._dialling = threading.Lock()
        self._closed = False
        self._sync_wanted, self._work_wanted = Flag(), Flag()
        keep_buffers_on_heap()
        with ExitStack() as stack:
            stack.callback(StoreLock.acquire(directory).release)
            self._replies = Replies(self._deliver)
            stack.callback(self._replies.close)
            listener = Listener(self._identity, listen, self._serve)
            stack.callback(listener.close)
            self.replica = Replica(
                config,
                node,
                directory,
                disk=disk or SystemDisk(),
                clock=SystemClock(),
                random=Random(),  # noqa: S311 - for timeouts and ids
                send=self._send,
                wait=self._wait,
                segment_bytes=segment_bytes,
            )
            self._resources = stack.pop_all()
        self.replica.on_work = self._work_wanted.set
        self._threads = [
            SupervisedThread("ledger-timer", partial(self._repeat, self._keep_time), on_failure=self._crash),
            SupervisedThread("ledger-sync", partial(self._repeat, self._sync), on_failure=self._crash),
            SupervisedThread("ledger-files", partial(self._repeat, self._work), on_failure=self._crash),
        ]
        for thread in self._threads:
            thread.start()
        listener.start()

    def close(self) -> None:
        """Hand leadership over if another node can take it, and stop. Safe to call twice."""
        if self._closed:
            return
        with self.replica.lock:
            core = self.replica.core
            fit = [peer for peer, progress in core.progress.items() if progress.healthy and self._is_connected(peer)]
        if core.membership.has_majority(fit):  # otherwise a successor could not go on without this node
            with suppress(OMSRuntimeException):
                self.replica.transfer(timeout=_HAND_OVER_TIMEOUT)
        with self._dialling:
            self._closed = True
        with self._resources:
            self.replica.close()
            self._sync_wanted.set()
            self._work_wanted.set()
            for connection in self._outgoing.values():
                connection.stop()
            for thread in self._threads:
                thread.join()
            for connection in self._outgoing.values():
                connection.join()

    def check_link(self, peer: str, address: str) -> check.Check:
        """Begin a check of the link to a peer. The caller closes it."""
        return check.Check(self._identity, peer, address, self.clock)

    def forward(self, peer: str, message: bytes) -> None:
        """Send a peer a message that is not about the log. Never blocks; the message may be lost."""
        self._send(peer, _FORWARDED, [message])

    def move_peers(self, peers: Mapping[str, str]) -> None:
        """Dial these addresses from now on, in place of `config.peers`."""
        with self._dialling:
            self._peers = peers
            for (peer, _), connection in self._outgoing.items():
                if connection.address != self._address_of(peer):
                    connection.stop()

    # Threads

    def _repeat(self, step: Callable[[], None]) -> None:
        while not self._closed:
            step()

    def _crash(self, failure: BaseException) -> None:
        """Stop the replica, whose state may be half changed."""
        self.replica.fail(
            error(Code.SERVER_ERROR, f"replication was ended by {failure!r}", next_step="Start the node again")
        )

    def _keep_time(self) -> None:
        self.replica.tick()
        if self.replica.needs_sync:
            self._sync_wanted.set()
        due = self.replica.core.next_deadline() - time.monotonic()
        self._replies.read_idle(due if 0 < due < _TICK else _TICK)

    def _sync(self) -> None:
        self._sync_wanted.wait()
        self.replica.sync()

    def _work(self) -> None:
        if not self.replica.work():
            self._work_wanted.wait(0.1)

    def _wait(self, done: Callable[[], bool], seconds: float) -> bool:
        """Wait until `done()` or a timeout. Runs Raft's timers meanwhile, since the timer thread may be asleep."""
        replica = self.replica
        if replica.needs_sync:
            self._sync_wanted.set()
        end = time.monotonic() + seconds
        while not self._replies.wait(done, min(end, replica.core.next_deadline())):
            if time.monotonic() >= end:
                return False
            self._guarded(replica.tick)
        return True

    # Receiving

    def _serve(self, incoming: Incoming, hello: Hello) -> None:
        sender, replica = hello.sender, self.replica
        self._announced[sender] = hello.address
        if hello.channel == check.CHECKS:
            incoming.socket.settimeout(2 * self._identity.timeout)  # the dialling side gives up first, and says why
            check.answer(incoming.socket, self.clock, self.note)
            return
        if hello.channel == REPLIES:
            self._replies.serve(incoming.socket, sender, incoming.ended)
            return
        reader, receive = FrameReader(), incoming.socket.recv
        while hello.channel == _FORWARDED:
            for payload in reader.feed(receive(reader.read_size())):
                self.on_forwarded(sender, bytes(payload))
        try:
            while True:
                for payload in reader.feed(receive(reader.read_size())):
                    self._deliver(sender, payload)
                if hello.channel == ENTRIES:
                    replica.report_arrival(sender, reader.partial_bytes)
                    self._guarded(replica.sync)
                elif replica.needs_sync:
                    self._sync_wanted.set()
        finally:
            if hello.channel == ENTRIES:
                replica.report_arrival(sender, 0)
            # Both, because entries that were still buffered would make the node follow a dead leader again.
            if hello.channel in (CONTROL, ENTRIES) and not incoming.ended.is_set():
                self._guarded(replica.disconnected, sender)

    def _deliver(self, sender: str, payload: bytes) -> None:
        self._guarded(self.replica.receive, sender, payload)

    def _guarded(self, step: Callable[..., None], *arguments: object) -> None:
        try:
            step(*arguments)
        except BaseException as failure:
            report_failure("ledger-step", failure)
            self._crash(failure)
            if not isinstance(failure, Exception):  # Ctrl-C on a thread that waits for a commit
                raise

    # Sending

    def _send(self, peer: str, channel: int, parts: list[bytes]) -> None:
        connection = self._outgoing.get((peer, channel))
        if connection is None or connection.ended:
            connection = self._dial(peer, channel)
        if connection is not None:
            connection.send(encode_frame(parts))

    def _dial(self, peer: str, channel: int) -> Outgoing | None:
        with self._dialling:
            address = self._address_of(peer)
            connection = self._outgoing.get((peer, channel))
            if address and not self._closed and (connection is None or connection.ended):
                report = partial(self.replica.report_peer, peer)
                connection = self._outgoing[peer, channel] = Outgoing(self._identity, peer, address, channel, report)
            return connection

    def _address_of(self, peer: str) -> str | None:
        # A node that is behind may not know its leader's address from the log yet.
        recorded = self.replica.core.membership.addresses.get(peer, {}).get("peer")
        return self._peers.get(peer) or recorded or self._announced.get(peer)

    def _is_connected(self, peer: str) -> bool:
        connection = self._outgoing.get((peer, ENTRIES))
        return connection is not None and connection.is_open()
