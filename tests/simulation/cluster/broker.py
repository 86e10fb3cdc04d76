"""The third level: the whole broker, with the clients of `workloads.py`. Replicas must be equal at equal indexes."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial

from openmessaging.broker.maintenance.restore import index_at
from openmessaging.broker.queue import THINNED
from openmessaging.broker.replicated import ReplicatedStore
from openmessaging.broker.store import Store, StoreOptions, open_store
from openmessaging.broker.timers.delayed_partition import DelayedPartition
from openmessaging.drivers.embedded.threads import BlockingEmbeddedDriver
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.simulation.disk import SimulatedDisk
from openmessaging.storage.backup import write_backup
from openmessaging.storage.restore import restore_backup
from tests.simulation.broker import ROOT
from tests.simulation.cluster.cluster import PATIENCE
from tests.simulation.cluster.faults import Fault
from tests.simulation.cluster.replica_node import SEGMENT_BYTES, ReplicaNode
from tests.simulation.cluster.run import Run
from tests.simulation.cluster.workloads import OPTIONAL, Orders, Workload
from tests.simulation.model import check_balance

OPTIONS = StoreOptions(segment_bytes=SEGMENT_BYTES)
LEADERSHIP_ERRORS = (1503, 1504)


class BrokerNode(ReplicaNode):
    """A node with a `ReplicatedStore`. One thread serves it, since a second caller would start the committer's."""

    busy = False

    def _open_state_machine(self) -> None:
        self.state = ReplicatedStore(
            ROOT, OPTIONS, disk=self.disk, clock=self.clock, chance=self.random, background=False
        )
        self.busy = False
        self._tasks: deque[Callable[[], None]] = deque()
        self._compared = -1

    def shut_down(self) -> None:
        """Let a follower write its last snapshot, and end the process."""
        if self.state.store is None and not self.busy:
            self.state.close()
        super().shut_down()

    def serve(self, call: Callable[[Store], None]) -> None:
        """Make a call once the thread is free, if the node has a store then. Errors that faults explain are dropped."""
        self._enqueue(lambda: call(self.state.store) if self.state.store else None)

    def _apply(self) -> None:
        if self._follow not in self._tasks:
            self._enqueue(self._follow)

    def snapshot(self) -> None:
        """Write a snapshot now."""
        self._enqueue(self._snapshot)

    def _enqueue(self, task: Callable[[], None]) -> None:
        self._tasks.append(task)
        self._run_task()

    def _run_task(self) -> None:
        if self.busy or not self._tasks:
            return
        process, self.busy = self.process, True
        try:
            self._tasks.popleft()()
        except OMSRuntimeException as failure:
            if failure.code not in LEADERSHIP_ERRORS and not (failure.code == 1501 and self.disk_was_faulty):
                raise
            self.cluster.reached[f"calls that ended with {failure.code}"] += 1
        if process == self.process:
            self.busy = False
            if self._tasks:
                self.after(0, self._run_task)

    def _follow(self) -> None:
        state, replica, process = self.state, self.replica, self.process
        served = state.store
        while state.step(replica) and process == self.process:
            pass
        if process != self.process or replica.failure is not None:
            return
        self._compare_state()
        if state.store is not None:
            maintenance = state.store.maintenance
            if state.store is not served:
                self.cluster.note(self, "serves")
                maintenance.compactor.min_dirty, maintenance.compactor.max_keys = 6, 5
            maintenance.work(full_round=self.random.random() < 0.3)

    def _snapshot(self) -> None:
        state, process = self.state, self.process
        self._follow()
        if process == self.process and self.replica.failure is None:
            (state.store.maintenance if state.store else state).snapshot()

    def _compare_state(self) -> None:
        state, log = self.state, self.replica.log
        if state.store is not None and state.store.runner.failure is not None:
            return
        index = state.applied if state.store is None else log.max_index()
        if index != self._compared:
            self._compared = index
            self.cluster.invariants.applied(self, log.history.term_at(index), index, state.engine.snapshot())
            check_balance(state.engine)

    def stored(self) -> dict[tuple[int, int], bytes]:
        """The batch of every message that can still be read, through this node's index, by partition id and offset."""
        if self.state.store is None:
            self.state._applier.repair()  # as a promotion would
        else:  # as its next round would: after a full disk, the index may be from before the last compaction
            self.state.store.maintenance.compactor.repair_indexes()
        engine = self.state.engine
        found = {}
        for partition in engine.partitions.values():
            offsets: Sequence[int] = range(partition.start, partition.end)
            if isinstance(partition, DelayedPartition):
                offsets = [offset for offset in offsets if partition.pending_in(offset, offset + 1)]
            elif partition is engine.prepared.prepared_partition:
                offsets = [each.offset for each in engine.prepared.waiting.values()]
            elif partition.compacted:
                _, holes = engine.contents.live(partition.id, partition.start, partition.end, len(offsets))
                offsets = [offset for offset in offsets if not any(start <= offset < end for start, end in holes)]
            for offset in offsets:
                found[partition.id, offset] = engine.contents.stored(partition.id, offset)
        return found

    def bring_store(self, use: Callable[[Store], object] = id) -> None:
        """Use the directory as a single store, then close it or lose power."""
        store = open_store(ROOT, OPTIONS, disk=self.disk, clock=self.clock, chance=self.random, background=False)
        use(store)
        if self.random.random() < 0.5:
            store.close()
        self.kill(power_loss=True)


class BrokerRun(Run[BrokerNode]):
    """A run of the broker with `Orders` and two other workloads."""

    node_class = BrokerNode
    seconds = 6.0
    interval = 0.06

    def __init__(self, seed: int, faults: Sequence[Fault] | None = None) -> None:
        super().__init__(seed, faults)
        self.workloads = [kind(self.cluster.random_for(kind.__name__), self.reached) for kind in self._kinds()]
        self._blocked: list[Workload] = []

    def _kinds(self) -> list[type[Workload]]:
        return [Orders, *self.random.sample(OPTIONAL, 2)]

    def _bring_store(self, node: BrokerNode) -> None:
        def use(store: Store) -> None:
            for workload in self.workloads * 8:
                self._use(workload, workload.step, node, store)
                store.maintenance.work(full_round=True)

        node.bring_store(use)
        self.cluster.note(node, "brings a store")

    def _call(self, node: BrokerNode) -> None:
        workload = self.random.choice([self.workloads[0], *self.workloads])
        node.call(node.serve, partial(self._use, workload, workload.step, node))

    def _use(self, workload: Workload, action: Callable[[], None], node: BrokerNode, store: Store) -> None:
        if workload in self._blocked:  # each is one client, which makes one call at a time
            return
        process = node.process
        workload.connect(BlockingEmbeddedDriver(store, lambda: None), lambda: node.process == process)
        self._blocked.append(workload)
        try:
            action()
        finally:
            self._blocked.remove(workload)

    def _finish(self) -> None:
        deadline = self.events.now + 2 * PATIENCE  # a timer may have been set by a clock that was ahead
        while waiting := [workload for workload in self.workloads if not workload.finished]:
            assert self.events.now < deadline, f"no progress: {type(waiting[0]).__name__} does not come to an end"
            for workload in waiting:
                node = self.cluster.wait_for_leader()
                node.after(0, node.serve, partial(self._use, workload, workload.finish, node))
            self.events.run_for(0.1)
            for node in self.cluster.nodes.values():
                node.clock.jump(2)  # spares the heartbeats until leases end and timers fire
        self.cluster.wait_for(self._all_applied, "all members to apply the log")
        first, *others = self.cluster.members()
        stored = first.stored()
        for node in others:
            assert node.stored() == stored, f"equal replicas: {first.name} and {node.name} hold different messages"
            self.reached["stored messages compared"] += len(stored)
        partitions = first.state.engine.partitions.values()
        self.reached["compactions"] += sum(partition.generation & ~THINNED for partition in partitions)
        self.reached["messages removed by retention"] += sum(each.start for each in partitions if each.queue.config)
        if self.random.random() < 0.25:
            node = self.cluster.wait_for_leader()
            node.after(0, node.serve, self._restore_twice)
            self.events.run_for(0.1)

    def _restore_twice(self, store: Store) -> None:
        """Three stores go on from one backup, and the receipts of each must settle nothing in the others."""
        admin, disk = BlockingEmbeddedDriver(store, lambda: None), SimulatedDisk(self.random)
        plan, clock = admin.begin_backup(), store.runner.clock
        write_backup(disk, "/backup", plan, partial(admin.read_backup, plan.id), lambda *_: None)
        next_ids = {store.runner.engine.next_lease_id}
        for path in ("/one", "/other"):
            restore_backup(disk, "/backup", path, index_at(disk, "/backup", plan.time_ms), lambda *_: None)
            copy = open_store(path, OPTIONS, disk=disk, clock=clock, chance=self.random, background=False)
            next_ids.add(copy.runner.engine.next_lease_id)
            copy.close()
        assert len(next_ids) == 3, "receipts: a restored store gives out the lease ids of another"
        self.reached["backups restored"] += 1

    def _all_applied(self) -> bool:
        return self.cluster.converged() and all(
            not node.busy and (node.state.store or node.state.applied == node.replica.commit_index)
            for node in self.cluster.members()
        )
