"""Simulation of bit rot in a closed store.

Confirmed data is either intact or reported as damaged, with its position. Nothing is silently wrong or missing, and
flushed settlements are not undone.
"""

from __future__ import annotations

from collections.abc import Callable

from openmessaging.broker.store import Store
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.simulation.clock import SimulatedClock
from openmessaging.simulation.disk import SimulatedDisk
from openmessaging.storage.inspect import verify
from tests.simulation.model import CONFIGS, Consumers, DeliveryModel

OpenStore = Callable[[SimulatedDisk, SimulatedClock], Store]
"""Opens the store on a disk."""


def rot(disk: SimulatedDisk, root: str, clock: SimulatedClock, model: DeliveryModel, open_store: OpenStore) -> None:
    """Crash, flip bits, reopen the store and drain it. Modifies the disk, clock and model, so pass copies."""
    chance = disk.random
    chance.choice((disk.crash, disk.kill))()
    for _ in range(chance.choice((1, 1, 2, 5))):
        _flip(disk, chance.choice((f"{root}/log", f"{root}/log", f"{root}/index", f"{root}/snapshots", root)))
    whole = verify(root, disk).whole
    reported = _take_all(disk, clock, model, open_store)
    for text in reported:
        assert root in text or " offset" in text, f"{text}: no position is given"
    assert not (reported and whole), f"{reported}: but verify found the store whole"


def _flip(disk: SimulatedDisk, directory: str) -> None:
    """Flip a bit of one of the files, mostly where something was written."""
    chance = disk.random
    names = [name for name in disk.list(directory) if name not in ("index", "log", "snapshots", "timers")]
    if not names:
        return
    path = f"{directory}/{chance.choice(names)}"
    file = disk.open(path, read_only=True)
    content = file.read_at(0, file.size())
    size = len(content.rstrip(b"\0")) if chance.random() < 0.9 else len(content)
    if size:
        disk.flip_bit(path, chance.randrange(size), chance.randrange(8))


def _take_all(disk: SimulatedDisk, clock: SimulatedClock, model: DeliveryModel, open_store: OpenStore) -> list[str]:
    """Drain every group and return the reported damage."""
    try:
        consumers = Consumers(open_store(disk, clock), clock, model, whole=False)
    except OMSRuntimeException as failure:
        return [_damage(failure)]
    reported: list[str] = []
    for name in CONFIGS:
        try:
            consumers.drain(name)
        except OMSRuntimeException as failure:
            reported.append(_damage(failure))
    return reported + consumers.reported


def _damage(failure: OMSRuntimeException) -> str:
    """Return the reason of a storage error; re-raise any other."""
    if failure.code != 1501:
        raise failure
    return failure.reason
