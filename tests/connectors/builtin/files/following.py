"""Follows files listing by listing, on a clock of the test's own."""

import json
import os
from types import SimpleNamespace
from unittest.mock import patch

from openmessaging.connectors.builtin.files import read_files, source
from openmessaging.connectors.builtin.files.location import Local
from openmessaging.connectors.interface import Context
from tests.connectors.builtin.files.reading import records

SETTLE = 5


class Disk(Local):
    """Counts its listings. Without `identities` it knows of a file what an SFTP server tells."""

    def __init__(self, path, identities):
        super().__init__(path)
        self.listings, self.identities = 0, identities

    def find(self):
        self.listings += 1
        return self._aged(super().find())

    def beside(self, directory, prefixes):
        return self._aged(super().beside(directory, prefixes))

    def open(self, name, listed=None):
        return super().open(name, listed if self.identities else None)

    def _aged(self, files):
        """`write` gives each change a time of its own, so no version has to wait for a tick of the clock."""
        if not self.identities:
            files = [file._replace(identity=None, version=file.version.rpartition(" ")[0]) for file in files]
        return [file._replace(reliable=True) for file in files]


class Follower:
    def __init__(self, path, *, identities=True, context=None, **settings):
        self.path, self.identities, self.context = str(path), identities, context or Context()
        self.settings = settings
        self.now, self.changes = 1.0, 0
        self.restart()

    def restart(self):
        self.context.offsets = json.loads(json.dumps(self.context.offsets))
        self.disk = Disk(self.path, self.identities)
        batches = read_files(self.context, path=self.path, follow=True, interval=0, settle=SETTLE, **self.settings)
        self.batches = self._started(batches)

    def _started(self, batches):
        clock = SimpleNamespace(monotonic=lambda: self.now)
        with patch.multiple(source, locate=lambda *_: self.disk, time=clock):  # it takes both at its start
            first = next(batches)
        yield first
        yield from batches

    def look(self):
        """The data of the next few listings."""
        found, last = [], self.disk.listings + 5
        while self.disk.listings < last:
            found += [record.data for record in records([next(self.batches)], self.context)]
        return found

    def poll(self):
        """The data that arrives until everything has settled."""
        found = self.look()
        self.now += SETTLE
        return found + self.look()

    def write(self, path, content, mode="ab"):
        is_new = not path.exists()
        with path.open(mode) as file:
            file.write(content.encode() if isinstance(content, str) else content)
        self.changes += 1
        if is_new:  # a test is so fast that the next file could get the same inode and the same time of birth
            os.link(path, path.with_name(f".{self.changes}"))
        os.utime(path, (1e9 + self.changes, 1e9 + self.changes))
