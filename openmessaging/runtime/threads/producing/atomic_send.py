# Generated from openmessaging/runtime/aio/producing/atomic_send.py by scripts/unasync.py: change that file instead.
"""Atomic send of a list: one batch per queue and partition, all in one driver call."""

from __future__ import annotations

from collections.abc import Sequence

from openmessaging.model.batch import attributes_of
from openmessaging.model.driver.transaction import Settlement
from openmessaging.model.errors import unsupported
from openmessaging.model.message import Message
from openmessaging.model.spi import Capability, OutgoingBatch, Placement
from openmessaging.runtime.advice import can_emulate
from openmessaging.runtime.interceptor import SendHooks
from openmessaging.runtime.packer import Checked, Packer, Route, spread
from openmessaging.runtime.result import SendResults, SentOrigin
from openmessaging.runtime.threads.primitives import Driver, call, call_within
from openmessaging.runtime.timing import in_parts, parts_of_delays

_Places = list[tuple[SentOrigin, Sequence[int]]]
"""For each batch, its origin and which messages of the list it holds."""


def send_whole(
    driver: Driver,
    packer: Packer,
    messages: Sequence[Message],
    checked: Checked,
    timeout: float,
    settlements: Sequence[Settlement] | None = None,
    counts: dict[str, int] | None = None,
) -> SendResults:
    """Store validated messages and set their ids and offsets; with `settlements`, in one commit with those.

    With the `counts` of `partition_counts`, the driver gets the messages before anything is awaited.

    Raises what `Producer.send` raises; OMSUnsupportException where the list needs several batches and the driver
    cannot store them as one.
    """
    batches, places = pack_list(
        packer, messages, checked, counts or partition_counts(driver, packer, messages, checked)
    )
    if settlements is None and len(batches) > 1 and Capability.ATOMIC_BATCH not in driver.capabilities:
        if Capability.TRANSACTIONS not in driver.capabilities and not packer.once:
            step = "Send one list per queue and partition"
            if can_emulate(driver, Capability.TRANSACTIONS):
                step += ", or allow an emulation, connect(…, emulate=['transactions'])"
            raise unsupported("a list over several partitions or queues, which has to be stored whole,", next_step=step)
        settlements = ()
    if settlements is None:
        placements = call_within(timeout, driver.send, batches)
    else:
        placements = call_within(timeout, driver.commit, batches, settlements)
    return set_results(messages, places, placements)


def statement_for(
    driver: Driver, packer: Packer, messages: Sequence[Message], checked: Checked
) -> tuple[SendResults, tuple[str, str]]:
    """Set the ids of validated messages; return their results and `Driver.send_statement`. Raises as that does."""
    batches, places = pack_list(packer, messages, checked, partition_counts(driver, packer, messages, checked))
    statement = call(driver.send_statement, batches)
    return set_results(messages, places, [origin.placement for origin, _ in places]), statement


class PackedSend:
    """Batches for an operation that stores them itself. Leaving its `with` block runs the interceptors' last hooks."""

    def __init__(self, hooks: SendHooks) -> None:
        self.batches: list[OutgoingBatch] = []
        self._hooks = hooks
        self._refusal: BaseException | None = None

    def refuse(self, reason: BaseException) -> None:
        """Tell the interceptors that the batches were not stored, although nothing is raised."""
        self._refusal = reason

    def __enter__(self) -> PackedSend:
        return self

    def __exit__(self, _kind: object, failure: BaseException | None, _trace: object) -> None:
        self._hooks.finish(failure or self._refusal)


def batches_for(driver: Driver, packer: Packer, messages: Sequence[Message], checked: Checked) -> list[OutgoingBatch]:
    """Set the ids of validated messages, and return their batches."""
    batches, places = pack_list(packer, messages, checked, partition_counts(driver, packer, messages, checked))
    set_results(messages, places, [origin.placement for origin, _ in places])
    return batches


def partition_counts(driver: Driver, packer: Packer, messages: Sequence[Message], checked: Checked) -> dict[str, int]:
    """The number of partitions of each destination; 0 where the driver chooses the partition."""
    destinations = {message.destination for message in messages}
    if len(destinations) == 1 and (not checked.directed or checked.delays is not None):
        return {destinations.pop(): 0}
    return {each: call(driver.partition_count, packer.full(each)) for each in sorted(destinations)}


def pack_list(
    packer: Packer, messages: Sequence[Message], checked: Checked, counts: dict[str, int]
) -> tuple[list[OutgoingBatch], _Places]:
    """Encode validated messages as batches. `counts` are as those of `partition_counts`."""
    batches: list[OutgoingBatch] = []
    places: _Places = []
    records, destinations = checked.records, list(counts)
    if len(destinations) == 1 and not checked.directed:
        outgoing, origin = packer.pack(
            packer.full(destinations.pop()), None, records, checked.attributes, checked.timed
        )
        batches.append(outgoing)
        places.append((origin, range(len(records))))
    elif len(destinations) == 1 and checked.delays is not None:
        name = packer.full(destinations.pop())
        for members in parts_of_delays(checked.delays):
            theirs, delays = records, checked.delays
            if not isinstance(members, range):
                theirs, delays = [records[index] for index in members], [delays[index] for index in members]
            outgoing, origin = packer.pack(name, None, theirs, delays=delays)
            batches.append(outgoing)
            places.append((origin, members))
    else:
        for (name, (partition, delayed, priority)), group in _group(packer, messages, counts).items():
            for members in in_parts(group, records) if delayed else (group,):
                theirs = [records[index] for index in members]
                outgoing, origin = packer.pack(name, partition, theirs, attributes_of(theirs), checked.timed, priority)
                batches.append(outgoing)
                whole = not delayed and len(members) == len(messages)
                places.append((origin, range(len(members)) if whole else members))
    return batches, places


def set_results(messages: Sequence[Message], places: _Places, placements: Sequence[Placement]) -> SendResults:
    """Give stored messages their ids and offsets, and return their results."""
    for (origin, placed), placement in zip(places, placements, strict=True):
        origin.placement = placement
        chosen = messages if isinstance(placed, range) else [messages[index] for index in placed]
        for position, message in enumerate(chosen):
            message.origin = origin
            message.position = position
    return SendResults(places, len(messages))


def _group(packer: Packer, messages: Sequence[Message], counts: dict[str, int]) -> dict[tuple[str, Route], list[int]]:
    groups: dict[tuple[str, Route], list[int]] = {}
    for destination, count in counts.items():
        name = packer.full(destination)
        members = [index for index, message in enumerate(messages) if message.destination == destination]
        for route, found in spread([messages[index] for index in members], count).items():
            groups.setdefault((name, route), []).extend([members[place] for place in found])
    return groups
