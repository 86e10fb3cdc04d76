"""Link checks against a listener that behaves in various ways."""

import ssl
from contextlib import closing, contextmanager
from datetime import UTC, datetime

import pytest
import trustme

from openmessaging.ledger.peers import check
from openmessaging.ledger.peers.handshake import Identity
from openmessaging.ledger.peers.listener import Listener
from openmessaging.testing.servers import free_port
from tests.waiting import PATIENCE, until


def identity(node, tls=None, secret=b"s"):
    return Identity("shop", node, "127.0.0.1:1", secret, tls, PATIENCE)


@contextmanager
def peer(serve=lambda connection: check.answer(connection, lambda: 100.0, "hello"), tls=None):
    address = f"127.0.0.1:{free_port()}"
    with closing(Listener(identity("b", tls), address, lambda incoming, _: serve(incoming.socket))) as listener:
        listener.start()
        yield address


def checked(address, clock=lambda: 100.0, **options):
    with closing(check.Check(identity("a", **options), "b", address, clock)) as running:
        return until(lambda: running.outcome)


@pytest.mark.parametrize(("readings", "skew"), [((90, 91), 9), ((110, 111), -10), ((40, 160), 0)])
def test_only_a_skew_that_no_delay_explains_is_reported(readings, skew):
    with peer() as address:
        found = checked(address, iter(readings).__next__)
    assert (found.problem, found.skew, found.note) == (None, skew, "hello")


def test_large_packets_are_told_from_small_ones():
    def small_only(connection):
        check._write(connection, check.msgspec.msgpack.encode(check.Echo(100.0, "", check._read(connection))))
        assert len(check._read(connection)) > 9_000

    with peer(small_only) as address:
        assert checked(address).problem.startswith("small packets pass and large ones do not")


def test_another_secret_fails():
    with peer() as address:
        assert "secrets differ" in checked(address, secret=b"other").problem


def test_an_expired_certificate_fails():
    authority = trustme.CA()
    accepting, dialling = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.create_default_context()
    authority.issue_cert("127.0.0.1", not_after=datetime(2020, 1, 1, tzinfo=UTC)).configure_cert(accepting)
    authority.configure_trust(dialling)
    with peer(tls=(accepting, dialling)) as address:
        found = checked(address, tls=(accepting, lambda: dialling))
    assert found.problem == "its certificate is not accepted: certificate has expired (CERTIFICATE_VERIFY_FAILED)"


def test_closing_ends_a_check_that_waits():
    asked = []
    with peer(lambda connection: (asked.append(check._read(connection)), check._read(connection))) as address:
        running = check.Check(identity("a"), "b", address, lambda: 0.0)
        until(lambda: asked)
        running.close()
        assert "timed out" not in running.outcome.problem
