import pytest
from hypothesis import given
from hypothesis import strategies as st

pytest.importorskip("pulsar")

from openmessaging.drivers.pulsar.offsets import WIDE, Layout, ends_of, offset_at, position_of

LEDGERS, INDEXES = st.integers(0, (1 << 27) - 1), st.integers(0, (1 << 11) - 1)


@given(st.integers(0, (1 << 31) - 1), st.integers(0, (1 << 20) - 1), INDEXES)
def test_the_offsets_of_releases_stay(ledger, entry, index):
    released = ledger * 2**31 + entry * 2**11 + index
    assert Layout().offset(ledger, entry, index) == released
    assert position_of(released) == (ledger, entry, index)


@given(st.sets(st.tuples(LEDGERS, st.integers(0, (1 << 24) - 1) | st.integers(0, 9), INDEXES)))
def test_offsets_rise_with_positions_and_name_them(positions):
    layout = Layout()
    offsets = [layout.offset(*position) for position in sorted(positions)]
    assert offsets == sorted(set(offsets))
    assert all(offset < 1 << 63 for offset in offsets)
    assert list(map(position_of, offsets)) == sorted(positions)


def test_what_fits_no_layout_has_no_offset():
    beyond = [(1 << 31, 0, 0), (0, 1 << 24, 0), (0, 0, 1 << 11), (1 << 27, 1 << 20, 0)]
    assert [offset_at(*position) for position in beyond] == [None] * 4


def test_a_stored_narrow_offset_is_within_the_ends_of_a_partition_that_has_become_wide():
    layout = Layout()
    layout.widen(5)
    first, end = ends_of({"lastConfirmedEntry": "9:3", "ledgers": [{"ledgerId": 7}, {"ledgerId": 9}]}, layout)
    assert first <= offset_at(7, 1) < WIDE < end
    assert position_of(end) == (9, 4, 0)
