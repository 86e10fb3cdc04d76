"""Standalone Pulsar after a kill."""

import pytest

from openmessaging.testing.servers import pulsar
from openmessaging.testing.servers.server import listens

pytestmark = [pytest.mark.system("pulsar"), pytest.mark.timeout(900)]


def test_a_restarted_bookie_meets_no_stale_registration(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only some bookies that meet one go on to register without end, so this looks for the cause in the log."""
    verbose = '<Loggers><Logger name="org.apache.pulsar.metadata" level="INFO"/>'
    monkeypatch.setattr(pulsar, "LOGGING", pulsar.LOGGING.replace("<Loggers>", verbose))
    with pulsar.Pulsar() as server:
        server.restart()
        assert listens(server._bookie_port)
        before, _, after = (server.folder / "log").read_text().rpartition("RegisterBookie")
        deletion = "Deleting path: /ledgers/available/"
        assert (before.count(deletion), after.count(deletion)) == (1, 0)
        server.kill()
