# Generated from tests/runtime/aio/admin/test_throttle.py by scripts/unasync.py: change that file instead.
"""Pausing and limiting groups, and whom a redrive reaches, on both APIs."""

import pytest

from openmessaging.model.errors import OMSRuntimeException, OMSUnsupportException
from openmessaging.model.spi import Capability
from tests.runtime.threads.quick import connect
from tests.waiting import PATIENCE


def test_a_pause_holds_for_a_consumer_that_updates_its_group(url: str) -> None:
    with connect(url) as access_point:
        manager = access_point.resource_manager()
        with access_point.create_pull_consumer("q", "g"):
            assert (manager.pause_group("q", "g")).paused
        access_point.send("q", b"a")
        with access_point.create_pull_consumer("q", "g", invisible_time=99, update=True) as consumer:
            assert consumer.receive(0) is None
            assert not (manager.resume_group("q", "g")).paused
            assert (consumer.receive(PATIENCE)).data == b"a"


def test_a_waiting_consumer_is_woken_for_each_turn(url: str) -> None:
    with connect(url) as access_point, access_point.create_pull_consumer("q", "g") as consumer:
        manager = access_point.resource_manager()
        assert (manager.limit_group("q", "g", "6000/m")).rate_limit == 100
        for _ in range(20):
            access_point.send("q", b"a")
        for _ in range(20):
            (consumer.receive(PATIENCE)).ack()
        assert (manager.limit_group("q", "g", None)).rate_limit is None


def test_what_is_refused(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with connect(url) as access_point:
        manager = access_point.resource_manager()
        with pytest.raises(OMSRuntimeException, match="is not a rate"):
            manager.limit_group("q", "g", "50 per second")
        with pytest.raises(OMSRuntimeException, match="1404"):
            manager.pause_group("q", "g")
        monkeypatch.setattr(access_point.get_driver(), "capabilities", frozenset())
        with pytest.raises(OMSUnsupportException, match="'pause'"):
            manager.pause_group("q", "g")
        with pytest.raises(OMSUnsupportException, match="'rate-limit'"):
            manager.limit_group("q", "g", 5)


@pytest.mark.parametrize("why", [None, "compacted", "named as the target", "cannot redrive for one group"])
def test_a_redrive_names_the_other_groups_that_it_reaches(
    url: str, why: str | None, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    with connect(url) as access_point:
        manager, driver = access_point.resource_manager(), access_point.get_driver()
        manager.create_queue("q", compact=why == "compacted")
        access_point.send("q", b"a", key="k")
        for group in ("billing", "mailer"):
            with access_point.create_pull_consumer("q", group) as consumer:
                (consumer.receive(PATIENCE)).reject("no")
        if why == "cannot redrive for one group":
            monkeypatch.setattr(driver, "capabilities", driver.capabilities - {Capability.GROUP_REDRIVE})
        manager.redrive("q", "billing", to="q" if why == "named as the target" else None)
        assert [why in text and "(mailer)" in text for text in caplog.messages] == ([True] if why else [])
