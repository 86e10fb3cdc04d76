"""What a seed draws, and the combinations that the guides show."""

import random
from collections import Counter
from dataclasses import dataclass

from tests.captured.migrations import MIGRATIONS
from tests.captured.transforms import TRANSFORMS

SOURCES = ("postgres", "mariadb")
STORES = ("directory", "postgresql", "redis")
READERS = {
    "query": {"default": 1, "keep": 3, "compact": 3},
    "window": {"default": 1, "keep": 3, "compact": 1},
    "lookup": {"default": 1, "keep": 2, "compact": 2},
    "sink": {"default": 1, "keep": 1, "compact": 1},
}
"""How many of 20 seeds in a row give a reader each retention. Pairs that are refused compare no rows, so are rare."""
SNAPSHOTS = ("whole", "killed_and_read", "killed_and_changed")
CASCADES = {
    "cascade": "ON DELETE CASCADE ON UPDATE CASCADE",
    "set_null": "ON DELETE SET NULL ON UPDATE SET NULL",
}
KILLS = ("kill_capture", "kill_reader")


@dataclass(frozen=True)
class Plan:
    """Describes one run. The reader is asked after the snapshot, and again after each event."""

    source: str
    transform: str
    store: str
    retention: str
    reader: str
    snapshot: str = "killed_and_changed"
    events: tuple[str, ...] = KILLS
    changes: int = 1400
    """The changes between two answers. A query keeps a checkpoint from 1,000 on."""
    seed: int = 0
    """The seed of the rows and their changes."""

    def __str__(self) -> str:
        return "-".join((self.source, self.transform, self.store, self.retention, self.reader))


def draw(seed: int) -> Plan:
    chance = random.Random(seed)

    pairs = [(reader, retention) for reader, counts in READERS.items() for retention in Counter(counts).elements()]
    reader, retention = pairs[seed % len(pairs)]

    events = chance.sample(list(MIGRATIONS), 2)
    events.append(chance.choice(KILLS))
    events.append(chance.choice([*CASCADES, "truncate", "recopy"]))
    chance.shuffle(events)

    return Plan(
        source=chance.choice(SOURCES),
        transform=chance.choice(list(TRANSFORMS)),
        store=chance.choice(STORES),
        retention=retention,
        reader=reader,
        snapshot=chance.choice(SNAPSHOTS),
        events=tuple(events),
        changes=chance.choice([100, 2000]),
        seed=seed,
    )


GUIDES = (
    # database-to-report.md
    Plan("postgres", "none", "directory", "keep", "query"),
    Plan("postgres", "none", "directory", "keep", "window"),
    # capture-changes.md, its first pipeline and examples/connect/postgres-cdc.yaml
    Plan("mariadb", "none", "directory", "default", "sink"),
    Plan("postgres", "none", "directory", "default", "sink"),
    # query-captured-tables.md
    Plan("mariadb", "none", "redis", "keep", "query"),
    Plan("postgres", "none", "postgresql", "compact", "query"),
    Plan("mariadb", "route_tables", "postgresql", "keep", "lookup"),
    Plan("postgres", "none", "redis", "compact", "sink"),
    # windows.md, "Joins and lookups" and "Captured changes"
    Plan("postgres", "none", "directory", "compact", "lookup"),
    Plan("mariadb", "none", "postgresql", "keep", "window"),
    # filter-changes.md
    Plan("postgres", "filter", "directory", "keep", "query"),
    Plan("mariadb", "filter", "directory", "default", "sink"),
    Plan("mariadb", "route_out", "directory", "keep", "query"),
    # verify-a-copy.md, "Copy a table again"
    Plan("mariadb", "none", "redis", "default", "sink", events=("recopy",)),
)
"""The combinations that the guides show. All their answers must be equal, without a warning."""
