"""Queries of the Nexmark benchmark as windows give what they give on the finished data."""

import random

import pyarrow as pa
import pytest

from openmessaging import blocking, streaming
from tests.streaming.windows.harness import (
    answer,
    catch_up,
    counted,
    define,
    flush,
    hopping,
    opened,
    results,
    sessions,
)  # fmt: skip

BOUNDS = "window_start, window_end"
BIDS, PERSONS, AUCTIONS = (hopping(name, 10_000, 10_000) for name in ("bid", "person", "auction"))
EUROS = "auction, bidder, 0.908::double * price as price, t"
QUERIES = {
    "1 currency conversion": ("bid", {"size": 10}, f"select {EUROS} from bid", f"select {BOUNDS}, {EUROS} from {BIDS}"),
    "2 selection": (
        "bid",
        {"size": 10},
        "select auction, price from bid where auction % 123 = 0",
        f"select {BOUNDS}, auction, price from {BIDS} where auction % 123 = 0",
    ),
    "5 hot items": (
        "bid",
        {"size": 10, "every": 2},
        """with counts as (select auction, count(*) as num from bid group by auction)
           select * from counts where num = (select max(num) from counts)""",
        f"""select {BOUNDS}, auction, count(*) as num from {hopping("bid", 10_000, 2_000)} group by {BOUNDS}, auction
            qualify num = max(num) over (partition by window_start)""",
    ),
    "7 highest bid": (
        "bid",
        {"size": 10},
        "select auction, price, bidder, t from bid where price = (select max(price) from bid)",
        f"""select {BOUNDS}, auction, price, bidder, t from {BIDS}
            qualify price = max(price) over (partition by window_start)""",
    ),
    "8 new sellers": (
        ["person", "auction"],
        {"size": 10},
        "select distinct person.id, name from person join auction on person.id = seller",
        f"select distinct {BOUNDS}, p.id, name from {PERSONS} p join {AUCTIONS} using ({BOUNDS}) where p.id = seller",
    ),
    "11 user sessions": (
        "bid",
        {"gap": 10, "key": "bidder"},
        "select bidder, count(*) as bids from bid group by bidder",
        f"select {BOUNDS}, bidder, count(*) as bids from {sessions('bid', 'bidder', 10_000)} group by all",
    ),
    "13 side input": (
        "bid",
        {"size": 10, "tables": ["side"]},
        "select auction, bidder, price, value from bid join side on auction % 100 = side.id",
        f"select {BOUNDS}, auction, bidder, price, value from {BIDS} join side on auction % 100 = side.id",
    ),
}


@pytest.fixture(scope="module")
def events():
    """One person and three auctions for every 46 bids, up to a second out of order. Recent ones are popular."""
    chance, rows = random.Random(13), {"person": [], "auction": [], "bid": []}
    for number in range(5_000):
        row = {"t": number * 40 - chance.randrange(1_000)}
        person, auction = (max(len(rows[name]) - 1 - int(chance.expovariate(0.1)), 0) for name in ("person", "auction"))
        if number % 50 == 0:
            rows["person"].append(row | {"id": len(rows["person"]), "name": f"p{number}"})
        elif number % 50 < 4:
            rows["auction"].append(row | {"id": len(rows["auction"]), "seller": person})
        else:
            rows["bid"].append(row | {"auction": auction, "bidder": person, "price": chance.randrange(1, 500)})
    rows["side"] = [{"id": number, "value": f"v{number}"} for number in range(90)]
    return {name: pa.Table.from_pylist(each) for name, each in rows.items()}


@pytest.mark.parametrize("name", QUERIES)
def test_query(events, name):
    queues, options, query, whole = QUERIES[name]
    definition = define(queues, grace=1, sql=query, **options)
    with blocking.connect("memory://nexmark") as mq:
        mq.resource_manager().create_queue("side", compact=True)
        streaming.send(mq, "side", events["side"], key="id")
        for queue in definition.queues:
            mq.resource_manager().create_queue(queue, 2)
        for half in (0, 1):
            for queue in definition.queues:
                middle = len(events[queue]) // 2
                streaming.send(mq, queue, events[queue][middle:] if half else events[queue][:middle], key="t")
            with opened(mq, definition) as job:
                (flush if half else catch_up)(job)
        wanted = answer(whole, **events)
        assert len(wanted) >= 20
        assert counted(results(mq)) == counted(wanted)
