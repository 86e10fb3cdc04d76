"""The state of a lease, against a settler that remembers; and the origin of a delivery."""

from collections.abc import Sequence
from types import SimpleNamespace

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from openmessaging.model.batch import AT_MOST_ONCE, HOLE, OWN_IDS, SPARSE, attributes_of, encode, encode_shared, thin
from openmessaging.model.errors import OMSRuntimeException, error
from openmessaging.model.headers import FIELDS
from openmessaging.model.message import Record
from openmessaging.model.spi import Delivery, SubscriptionDefaults
from openmessaging.runtime.aio.consuming.message import ReceivedMessage
from openmessaging.runtime.lease import (
    DeliveryOrigin,
    LazyRecords,
    Lease,
    MessageReceipt,
    leased,
    leased_one,
    offsets_of,
    read,
)
from tests.model.values import records


class Ledger(SubscriptionDefaults):
    """Keeps what was settled, as a subscription would; `over` makes every call fail."""

    def __init__(self, offsets: Sequence[int]) -> None:
        self.left = set(offsets)
        self.calls: list[tuple[str, object]] = []
        self.over: int | None = None

    def _settle(self, what: str, offsets: Sequence[int] | None) -> None:
        if self.over is not None:
            raise error(self.over, "over")
        self.calls.append((what, offsets))
        gone = self.left if offsets is None else set(offsets)
        assert gone <= self.left
        assert offsets is None or len(gone) == len(offsets)
        self.left = self.left - gone

    def ack(self, lease_id: int, offsets: Sequence[int] | None) -> None:
        self._settle("ack", offsets)

    def nack(self, lease_id: int, offsets: Sequence[int] | None, delay: float | None, reason: str) -> None:
        self._settle("nack", offsets)

    def reject(self, lease_id: int, offsets: Sequence[int] | None, reason: str) -> None:
        self._settle("reject", offsets)

    def release(self, lease_id: int, offsets: Sequence[int] | None) -> None:
        self._settle("release", offsets)

    def extend(self, lease_id: int, invisible_time: float) -> int:
        if self.over is not None:
            raise error(self.over, "over")
        self.calls.append(("extend", invisible_time))
        return 0


def lease_of(offsets: Sequence[int]) -> tuple[Lease, Ledger]:
    ledger = Ledger(offsets)
    lease = Lease(ledger, 1)
    lease.pending.update(offsets)
    return lease, ledger


@given(st.lists(st.lists(st.integers(0, 9), max_size=12), max_size=12))
def test_every_message_is_settled_once_however_often_it_is_acknowledged(acks: list[list[int]]) -> None:
    lease, ledger = lease_of(range(10))
    for offsets in acks:
        if len(offsets) == 1:
            lease.ack_one(offsets[0])
        else:
            lease.ack(offsets)
        assert ledger.left == lease.pending
    assert lease.pending == set(range(10)) - {offset for offsets in acks for offset in offsets}


def test_the_last_acknowledgement_settles_all_that_is_left() -> None:
    lease, ledger = lease_of([3, 4])
    lease.ack([3, 4])
    assert ledger.calls == [("ack", None)]
    lease, ledger = lease_of([3, 4])
    lease.ack_one(4)
    lease.ack_one(3)
    assert ledger.calls == [("ack", (4,)), ("ack", None)]


def test_what_was_given_back_cannot_be_settled_again() -> None:
    lease, ledger = lease_of([1, 2, 3])
    lease.nack([1], None, "why")
    lease.release([1, 2])
    assert ledger.calls == [("nack", [1]), ("release", [2])]
    for call in (
        lambda: lease.ack_one(1),
        lambda: lease.ack([2, 3]),
        lambda: lease.nack([2], None, ""),
        lambda: lease.extend(1, 5),
    ):
        with pytest.raises(OMSRuntimeException, match="nacked, rejected or released") as caught:
            call()
        assert caught.value.code == 1418
    lease.ack([3])
    with pytest.raises(OMSRuntimeException, match="acknowledged"):
        lease.nack([3], None, "")
    assert lease.renew(5)
    assert ("extend", 5) not in ledger.calls


def test_a_lease_that_is_over_leaves_the_book_as_it_was() -> None:
    lease, ledger = lease_of([1, 2])
    ledger.over = 1418
    for call in (lambda: lease.ack_one(1), lambda: lease.ack([1, 2]), lambda: lease.nack([1], None, "")):
        with pytest.raises(OMSRuntimeException):
            call()
    assert lease.pending == {1, 2}
    assert not lease.renew(5)
    lease.release([1])
    ledger.over = 1501
    with pytest.raises(OMSRuntimeException):
        lease.release([2])
    ledger.over = None
    lease, ledger = lease_of([1])
    assert lease.renew(5)
    lease.extend(1, 7)
    assert ledger.calls == [("extend", 5), ("extend", 7)]


def delivery_of(count: int, first: int, last: int, *, attributes: int = 0, lease_id: int = 1) -> Delivery:
    records = [Record(b"%d" % number, None, None, {"messageId": f"own{number}"}) for number in range(count)]
    shared = encode_shared({"bornHost": "host:1"})
    batch = encode(records, shared=shared, born_ms=5, producer_id=7, first_sequence=100, attributes=attributes)
    return Delivery("default://q", 2, 40, 9, batch.head + batch.payload, first, last, lease_id, 3)


def test_the_origin_knows_the_providers_values() -> None:
    origin = DeliveryOrigin(delivery_of(5, 1, 4))
    assert [record.data for record in origin.members] == [b"1", b"2", b"3"]
    values = {
        name: origin.header(name, 1)
        for name in ("partition", "offset", "deliveryCount", "storeTimestamp", "bornTimestamp", "bornHost", "traceId")
    }
    assert values == {
        "partition": 2,
        "offset": 41,
        "deliveryCount": 3,
        "storeTimestamp": 9,
        "bornTimestamp": 5,
        "bornHost": "host:1",
        "traceId": None,
    }
    assert origin.header("messageId", 1) == "00000000000500000000070000000065"
    assert DeliveryOrigin(delivery_of(5, 0, 5, attributes=OWN_IDS)).header("messageId", 3) == "own3"
    assert DeliveryOrigin(delivery_of(1, 0, 1, lease_id=0)).header("deliveryCount", 0) is None


def test_a_batch_in_several_deliveries_is_decoded_once_going_forward() -> None:
    first = DeliveryOrigin(delivery_of(6, 0, 3))
    second = DeliveryOrigin(delivery_of(6, 3, 6), first)
    assert second.records is first.records
    assert [record.data for record in second.members] == [b"3", b"4", b"5"]
    assert DeliveryOrigin(delivery_of(6, 0, 3), second).records is not first.records


def test_deliveries_under_one_lease_share_its_book() -> None:
    one, other, third = delivery_of(3, 0, 2), delivery_of(3, 2, 3), delivery_of(3, 0, 1, lease_id=2)
    found = leased(Ledger([]), [one, other, third])
    assert found[0][0] is found[1][0] is not found[2][0]
    assert found[0][0].pending == {40, 41, 42}
    assert list(offsets_of(other)) == [42]


RECORDS = [Record(b"%d" % at, "key", {"at": at}, {"priority": 3}) for at in range(20)]
SHARED = {"bornHost": "here"}


def delivery(first, last, data=None):
    batch = encode(RECORDS, shared=encode_shared(SHARED), born_ms=5, producer_id=1, first_sequence=0)
    return Delivery("default://q", 0, 100, 7, data or batch.head + batch.payload, first, last)


@pytest.mark.parametrize(("first", "last"), [(0, 20), (3, 4), (0, 1), (19, 20), (2, 8)])
def test_the_same_records(first, last):
    header, shared, records = read(delivery(first, last))
    assert header.count == len(records) == 20
    assert shared == SHARED
    assert list(records[first:last]) == RECORDS[first:last]
    assert records[first] is records[first]
    assert isinstance(records, LazyRecords) is (last - first < 5)


def test_holes_are_passed_over():
    whole = delivery(0, 20).data
    batch = thin(whole, [0, 5, 19])
    _, _, records = read(delivery(5, 6, batch.head + batch.payload))
    assert records[5] == RECORDS[5]
    assert thin(whole, [0, 5, 19]).count == 20
    _, _, all_of_them = read(delivery(0, 20, batch.head + batch.payload))
    assert all_of_them[1] is HOLE
    assert read(delivery(5, 6, batch.head + batch.payload))[0].attributes & SPARSE


def test_what_is_no_record_is_damage():
    with pytest.raises(OMSRuntimeException) as caught:
        LazyRecords([msgspec.Raw(b"\x01")])[0]
    assert caught.value.code == 1501


RECEIPTS = st.builds(
    MessageReceipt,
    st.text(),
    st.text(),
    st.integers(0, 1 << 31),
    st.integers(0, (1 << 63) - 1),
    st.integers(1, 1 << 31),
    st.integers(0, (1 << 63) - 1),
)


@given(RECEIPTS)
def test_the_text_form_gives_the_same_receipt(receipt: MessageReceipt) -> None:
    text = str(receipt)
    assert MessageReceipt.parse(text) == receipt
    assert text.replace("-", "").replace("_", "").isalnum()


@given(st.text() | st.integers())
def test_any_other_text_is_refused(text: object) -> None:
    with pytest.raises(OMSRuntimeException) as refused:
        MessageReceipt.parse(text)  # type: ignore[arg-type]
    assert (refused.value.code, refused.value.field) == (1418, "receipt")


def test_a_damaged_receipt_is_refused() -> None:
    text = str(MessageReceipt("id", "default://q", 0, 1, 1, 1))
    with pytest.raises(OMSRuntimeException):
        MessageReceipt.parse(text[:-3])


@given(st.permutations(range(10, 18)), st.integers(1, 7))
def test_in_flight_messages_begin_at_the_lowest_unacknowledged_offset(order: list[int], count: int) -> None:
    noted: list[tuple[int, int]] = []
    lease = Lease(SimpleNamespace(ack=lambda *_: None), 1, lambda *bounds: noted.append(bounds), 10)
    lease.pending.update(order)
    lease.ack(order[:count])
    lease.begin(18)
    assert noted == [(min(order[count:]), 18)]


@given(records, st.integers(1, 2), st.sampled_from([None, False, True]))
def test_the_fast_path_receives_the_same(record: Record, attempt: int, reports_each: bool | None) -> None:
    bits = attributes_of([record])
    made = encode([record], shared=encode_shared({}), born_ms=5, producer_id=7, first_sequence=9, attributes=bits)
    delivery = Delivery("default://q", 1, 40, 6, made.head + made.payload, 0, 1, 3, attempt, 99)

    def observe(receive) -> object:
        settler, notes = Ledger([40]), []
        if reports_each is not None:
            note = lambda *bounds: notes.append(bounds)  # noqa: E731
            settler.in_flight_tracker = SimpleNamespace(reports_each=reports_each, fetched=lambda _: note)
        message = receive(settler)
        if message is None:
            assert not notes
            return None
        message.lease.ack_one(message.leased_offset)
        headers = [message.get_header(name) for name in FIELDS]
        return repr(message.record), headers, message.receipt, message.lease.per_message, notes, settler.calls

    def generally(settler: Ledger) -> ReceivedMessage:
        ((lease, _),) = leased(settler, [delivery])
        lease.begin(41)
        return lease.decode(delivery, ReceivedMessage)[0]

    plain = attempt == 1 and not reports_each and not bits & AT_MOST_ONCE
    assert observe(lambda settler: leased_one(settler, delivery, ReceivedMessage)) == (
        observe(generally) if plain else None
    )
