"""Which log a forced recovery may start from."""

import pytest

from openmessaging.cli.cluster_recover import Copy, check_choice
from openmessaging.model.errors import OMSRuntimeException

CHOSEN = Copy("a", "./a", "id", 2, 50)


@pytest.mark.parametrize(
    "other",
    [
        Copy("b", "./b", "id", 2, 50),
        Copy("b", "./b", "id", 2, 50, damaged_index=7),
        Copy("b", "./b", "id", 2, 49),
        Copy("b", "./b", "id", 1, 500),  # longer, by entries that no majority had
        Copy("b", "./b", "other", 0, -1),
        Copy("b", None, "", None, 500),
        Copy("b", None, "other", 9, 500),
    ],
)
def test_a_log_that_is_no_worse_is_accepted(other):
    check_choice(CHOSEN, [other])


@pytest.mark.parametrize(
    ("other", "text"),
    [
        (Copy("b", "./b", "id", 2, 51), "Recover ./b"),
        (Copy("b", "./b", "id", 2, 51, damaged_index=7), "Copy ./b.*oms store repair"),
        (Copy("b", "./b", "id", 3, 10), "ends in term 3 at index 10"),
        (Copy("b", None, "id", 2, 51), "after stopping it"),
        (Copy("b", None, "", None, 10, serving=True), "needs no recovery"),
        (Copy("b", "./b", "other", 1, 1), "belongs to another cluster"),
    ],
)
def test_what_would_lose_more_is_refused(other, text):
    with pytest.raises(OMSRuntimeException, match=text):
        check_choice(CHOSEN, [other])


@pytest.mark.parametrize(("last_index", "step"), [(49, "Copy ./a.*oms store repair"), (50, "Recover ./b$")])
def test_a_damaged_log_gives_way_only_to_one_that_has_as_much(last_index, step):
    with pytest.raises(OMSRuntimeException, match=f"damaged at entry 7. {step}"):
        check_choice(Copy("a", "./a", "id", 2, 50, damaged_index=7), [Copy("b", "./b", "id", 2, last_index)])


def test_an_empty_log_is_refused():
    with pytest.raises(OMSRuntimeException, match="holds no entries"):
        check_choice(Copy("a", "./a", "id", 0, -1), [])
