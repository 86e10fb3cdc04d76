"""The simulated year passes, and finds each of the mistakes that let a store age badly."""

from unittest import mock

import pytest

from openmessaging.broker import store
from openmessaging.broker.atomic import idempotent
from openmessaging.broker.kafka import group_expiry
from openmessaging.broker.maintenance import compaction, live, reclaim, retention, thinning
from openmessaging.broker.replay import browser
from openmessaging.mirror.hold import Hold
from openmessaging.model.driver.replay import Page
from openmessaging.runtime.threads.consuming import table
from openmessaging.simulation.seeds import run_seed
from openmessaging.storage import backup_series
from openmessaging.storage.headroom import HeadroomPlan
from tests.simulation.seeding import finds
from tests.simulation.year import YearRun

_expired_before = retention.Retention._expired_before

MISTAKES = {
    "sends may fill the whole disk": (HeadroomPlan, "measure", lambda *_: 0),
    "only sparse segments are copied": (reclaim.Reclaimer, "_factor", lambda _: 1e9),
    "copying does not wait for garbage": (reclaim.Reclaimer, "_factor", lambda _: 1.05),
    "a retry keeps all later messages": (thinning, "THIN_SHARE", -1),
    "settled messages count as live": (live.LiveBytes, "_sampled", lambda *_: 1 << 30),
    "age waits for a full segment": (retention, "EXPIRE_INTERVAL", 1e12),
    "retention deletes too much": (
        retention.Retention,
        "_expired_before",
        lambda self, partition: min(_expired_before(self, partition) + 1, partition.visible),
    ),
    "compaction counts only messages": (compaction, "segment_bytes", lambda _: 1 << 40),
    "deletions are not weighed": (compaction, "_GAIN", 2),
    "a backup ends at a gap": (backup_series, "has_gap", lambda *_: False),
    "a read checks no history": (browser, "checked", lambda *_: (0, 0)),
    "a restored store keeps its id": (store, "store_id", lambda _: "same"),
    "a table misses a purge": (table.LiveTable, "_drop_before", lambda *_: None),
    "a table misses added partitions": (browser, "Page", lambda *fields: Page(*fields[:3], 0)),
    "a table takes a moved key's old row": (table, "_is_older", lambda *_: False),
    "a mirror holds nothing": (Hold, "move", mock.AsyncMock()),
    "new producers evict a mirror": (idempotent.Deduplication, "spared", lambda _: []),
    "abandoned groups stay": (group_expiry, "candidates", lambda _: []),
}


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in (1, 2, 3))])
def test_a_year(seed):
    _, run, failure = run_seed(YearRun, seed)
    if failure is not None:
        raise failure
    assert run.rewritten


@pytest.mark.soak
@pytest.mark.parametrize("mistake", MISTAKES)
def test_a_mistake_is_found(monkeypatch, mistake):
    monkeypatch.setattr(*MISTAKES[mistake])
    assert finds(
        YearRun, counts=lambda x: isinstance(x, AssertionError) or "already deleted the entries" in str(x), within=30
    )
