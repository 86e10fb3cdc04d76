"""The sink's staging queue, with drivers that die between any two of their steps."""

import itertools
import secrets

import pytest

from openmessaging.errors import OMSRuntimeException
from openmessaging.model.message import Record
from openmessaging.streaming.spark.staging import Progress, Staging
from tests.streaming.spark.conftest import ON_SYSTEMS, connect, numbers


class Died(Exception):
    pass


class Dying(Staging):
    """A Spark driver that crashes after a given number of writes to the staging queue's journal."""

    def __init__(self, mq, name, entries):
        super().__init__(mq, name)
        self._left = entries

    def _entry(self, producer, entry):
        if not self._left:
            raise Died
        self._left -= 1
        return super()._entry(producer, entry)


class Interrupted(Staging):
    """A Spark driver that fails after sending its first rows, before it has recorded its progress."""

    def _entry(self, producer, entry):
        if isinstance(entry, Progress) and entry.forwarded:
            return producer.create_message(self._name, b"", partition=99)
        return super()._entry(producer, entry)


def stage(mq, staging, values, padding=0):
    """One attempt of a task."""
    records = [Record(b'{"n": %d, "padding": "%s"}' % (n, b"x" * padding), str(n)) for n in values]
    with mq.create_producer() as producer:
        return Staging(mq, staging).store(producer, [records] if records else [])


@pytest.mark.parametrize("system", ON_SYSTEMS, indirect=True)
def test_a_batch_is_stored_once_wherever_the_driver_dies(system):
    with connect(system) as mq:
        for entries in itertools.count():
            queue = f"out-{secrets.token_hex(4)}"
            staging, first, second = f"{queue}.spark-0", range(24), range(100, 110)
            mq.resource_manager().create_queue(queue, 2, retention="keep")
            parcels = stage(mq, staging, first[:9], 100_000) | stage(mq, staging, first[9:], 100_000)
            try:
                Dying(mq, staging, entries).forward(queue, 7, parcels, queue)
                has_died = False
            except Died:
                has_died = True
            has_begun = bool(numbers(mq, queue))
            Staging(mq, staging).forward(queue, 7, stage(mq, staging, second), queue)
            assert sorted(numbers(mq, queue)) in ([[*first]] if has_begun else [[*first], [*second]])
            if not has_died:
                break
        assert entries >= 4, "a claim and three steps"

        stored = numbers(mq, queue)
        Staging(mq, staging).clear()
        Staging(mq, staging).forward(queue, 9, stage(mq, staging, [200]), queue)
        assert sorted(numbers(mq, queue)) == sorted([*stored, 200])
        Staging(mq, staging).delete()


@pytest.mark.parametrize("system", ON_SYSTEMS, indirect=True)
def test_a_step_that_fails_halfway_is_stored_twice_only_without_transactions(system):
    queue = f"out-{secrets.token_hex(4)}"
    staging = f"{queue}.spark-0"
    with connect(system) as mq:
        mq.resource_manager().create_queue(queue, 1, retention="keep")
        with pytest.raises(OMSRuntimeException, match="partition"):
            Interrupted(mq, staging).forward(queue, 0, stage(mq, staging, [1, 2]), queue)
        Staging(mq, staging).forward(queue, 0, stage(mq, staging, [1, 2]), queue)
        assert numbers(mq, queue) == [1, 2] * (2 if mq.system == "rocketmq" else 1)


def test_drivers_that_die_one_after_the_other_each_get_further(mq):
    for attempt in range(2):
        with pytest.raises(Died):
            Dying(mq, "s", 2).forward("out", 0, stage(mq, "s", range(attempt, 40), 100_000), "job")
    Staging(mq, "s").forward("out", 0, {}, "job")
    assert numbers(mq, "out") == list(range(40))


def test_only_the_attempts_that_spark_names_count(mq):
    stage(mq, "s", [1, 2])
    parcels = stage(mq, "s", [3, 4]) | stage(mq, "s", [])
    stage(mq, "s", [5])
    Staging(mq, "s").forward("out", 0, parcels)
    assert numbers(mq, "out") == [3, 4]


def test_the_journal_of_an_earlier_batch_does_not_count(mq):
    for batch in (0, 2):
        Staging(mq, "s").forward("out", batch, stage(mq, "s", [batch]), "job")
    assert numbers(mq, "out") == [0, 2]


def test_rows_that_are_gone_from_the_staging_queue_are_an_error(mq):
    parcels = stage(mq, "s", [1])
    Staging(mq, "s").clear()
    with pytest.raises(OMSRuntimeException, match="are missing") as failure:
        Staging(mq, "s", patience=0.2).forward("out", 0, parcels)
    assert failure.value.code == 1501


def test_a_repeated_batch_is_dropped_with_a_warning_until_its_staging_queue_is_deleted(mq, caplog):
    for values in ([1], [1, 2]):
        Staging(mq, "s").forward("out", 4, stage(mq, "s", values), "job")
    assert numbers(mq, "out") == [1]
    Staging(mq, "s").delete()
    Staging(mq, "s").forward("out", 4, stage(mq, "s", [1, 2]), "job")
    assert numbers(mq, "out") == [1, 1, 2]
    assert caplog.text.count("batch 4 for out is repeated") == 1
