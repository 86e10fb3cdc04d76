"""Looking at the descriptors of this process."""

import os
import socket
import sys

import pytest

from openmessaging.system import descriptors
from openmessaging.system.descriptors import Descriptor

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="children are forks only on Linux")


def test_descriptors_are_found_without_proc(monkeypatch, tmp_path):
    monkeypatch.setattr(descriptors, "_LISTING", str(tmp_path / "missing"))
    with socket.socket() as opened:
        assert Descriptor.of(opened.fileno()) in descriptors.open_descriptors()


def test_a_socket_stays_blocking_under_a_default_timeout():
    with socket.socket() as opened:
        socket.setdefaulttimeout(60)
        try:
            assert descriptors.stream_sockets([Descriptor.of(opened.fileno())])
        finally:
            socket.setdefaulttimeout(None)
        assert os.get_blocking(opened.fileno())


def test_a_number_that_was_reused_is_not_disconnected():
    with socket.socket() as first, socket.socket() as second:
        old = Descriptor.of(first.fileno())
        os.dup2(second.fileno(), first.fileno())

        descriptors.disconnect(old)

        assert os.path.sameopenfile(first.fileno(), second.fileno())
