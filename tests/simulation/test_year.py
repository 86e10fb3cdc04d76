"""The simulated year passes, and finds each of the mistakes that let a store age badly."""

import pytest

from openmessaging.broker.maintenance import compaction, live, reclaim, retention, thinning
from openmessaging.simulation.seeds import run_seed
from openmessaging.storage import backup_series
from tests.simulation.seeding import finds
from tests.simulation.year import YearRun

_expired_before = retention.Retention._expired_before

MISTAKES = {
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
    assert finds(YearRun, counts=lambda x: isinstance(x, AssertionError) or "given up" in str(x), within=30)
