import pytest

from openmessaging.errors import OMSRuntimeException
from openmessaging.streaming.spark import offsets
from openmessaging.streaming.spark.offsets import Offsets
from tests.streaming.conftest import fill


def filled(mq, *sizes, body="a"):
    mq.resource_manager().create_queue("q", len(sizes), retention="keep")
    for partition, size in enumerate(sizes):
        if size:
            fill(mq, "q", [body] * size, partition=partition)
    return mq.get_driver(), offsets.describe(mq, "q")


@pytest.mark.parametrize(
    ("position", "start", "end"),
    [
        ("earliest", [0, 0], [0, 0]),
        ("latest", [5, 3], [5, 3]),
        ("offset:4", [4, 3], [4, 3]),
        ({0: 2}, [2, 0], [2, 3]),
        ({0: -1, 1: -2}, [5, 0], [5, 0]),
    ],
)
def test_a_position_gives_an_offset_for_each_partition(mq, position, start, end):
    _, info = filled(mq, 5, 3)
    assert offsets.resolved(mq, info, position) == start
    assert offsets.resolved(mq, info, position, is_end=True) == end


@pytest.mark.parametrize("position", ["offset:2", {0: 2}])
def test_a_start_that_is_deleted_is_an_error(mq, position):
    filled(mq, 5)
    mq.resource_manager().purge_queue("q")
    with pytest.raises(OMSRuntimeException, match="offsets 2 to 4 were deleted"):
        offsets.resolved(mq, offsets.describe(mq, "q"), position)


@pytest.mark.parametrize(
    ("limit", "ends"), [(1, [0, 0, 1, 0]), (10, [6, 0, 1, 3]), (121, [90, 0, 1, 30]), (500, [90, 0, 1, 30])]
)
def test_a_limit_is_shared_by_backlog(mq, limit, ends):
    assert offsets.limited(*filled(mq, 90, 0, 1, 30), [0] * 4, [90, 0, 1, 30], limit) == ends


@pytest.mark.parametrize(
    ("sizes", "said"), [((9,), "had 2 partitions"), ((9, 1), "had reached offset 3"), ((9, 9), "another message")]
)
def test_a_recreated_queue_does_not_fit_the_checkpoint(mq, sizes, said):
    driver, info = filled(mq, 0, 3)
    stored = Offsets(info.name, [0, 3], [None, offsets.mark_before(driver, info.name, 1, 3)])
    offsets.check(driver, info, stored)
    mq.resource_manager().delete_queue("q")
    with pytest.raises(OMSRuntimeException, match=said):
        offsets.check(*filled(mq, *sizes, body="b"), stored)


def test_the_checkpoint_of_another_queue_is_refused(mq):
    with pytest.raises(OMSRuntimeException, match="the checkpoint is of other"):
        offsets.check(*filled(mq, 1), Offsets("other", [0]))
