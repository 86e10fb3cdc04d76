"""What a program asks for when it connects."""

import asyncio

import pytest

import openmessaging as oms
import openmessaging.blocking as blocking
from openmessaging.model.errors import OMSRuntimeException, OMSUnsupportException
from openmessaging.model.spi import Capability
from openmessaging.runtime.requirements import require, requirements_of
from tests.drivers.emulation.reduced_driver import ATTRIBUTES


def test_what_is_there_may_be_required(memory: str) -> None:
    with blocking.connect(memory, requires={"delay", "filter"}) as access_point:
        assert access_point.capabilities >= {"delay", "filter"}


@pytest.mark.parametrize("emulate", [(), ("filter",)])
def test_what_lacks_is_named_at_once_with_what_would_do(memory: str, emulate: tuple[str, ...]) -> None:
    access_point = blocking.connect(memory, ATTRIBUTES, requires={"lease", "delay"}, emulate=emulate)
    with pytest.raises(OMSUnsupportException) as caught:
        access_point.startup()
    assert caught.value.field == "requires"
    assert "delay: required" in caught.value.reason
    assert "emulate=['delay']" in caught.value.next_step
    with pytest.raises(OMSUnsupportException):
        asyncio.run(oms.connect(memory, ATTRIBUTES, requires={"delay"}, emulate=emulate).startup())


def test_an_emulation_is_enough(memory: str) -> None:
    with blocking.connect(memory, ATTRIBUTES, requires={"delay"}, emulate={"delay"}) as access_point:
        assert access_point.emulated == {"delay"}


@pytest.mark.parametrize(("option", "emulate"), [("", "all"), ("?emulate=all", ()), ("?emulate=delay", ["all"])])
def test_all_is_what_the_system_lacks(option: str, emulate: object, tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    attributes = {"DRIVER_IMPL": "examples.sqlite_driver:driver"}
    with blocking.connect(f"oms:sqlite://localhost/all{option}", attributes, emulate=emulate) as access_point:
        assert access_point.emulated >= {"delay", "filter"}


def test_all_is_nothing_where_nothing_lacks(memory: str) -> None:
    with blocking.connect(memory, emulate="all") as access_point:
        assert access_point.emulated == frozenset()


def test_a_driver_that_is_called_straight_is_asked_too(memory: str) -> None:
    attributes = {"DRIVER_IMPL": "tests.drivers.emulation.reduced_driver:straight"}
    with pytest.raises(OMSUnsupportException, match="delay: required"):
        blocking.connect(memory, attributes, requires={"delay"}).startup()
    with blocking.connect(memory, attributes) as access_point:
        assert "delay" not in access_point.capabilities
    with blocking.connect(memory, attributes, emulate={"delay"}) as access_point:
        assert access_point.emulated == {"delay"}


@pytest.mark.parametrize(
    ("requires", "emulate", "field", "words"),
    [
        (("dely",), (), "requires", "Use one of admin, atomic-batch"),
        ((), ("dely",), "emulate", "Use one of all, dead-letter, delay, expiry, filter"),
        ((), ("backup",), "emulate", "What can be emulated: dead-letter, delay"),
        ((), "lease", "emulate", "What can be emulated"),
    ],
)
def test_names_that_are_none(requires: tuple[str, ...], emulate: tuple[str, ...], field: str, words: str) -> None:
    with pytest.raises(OMSRuntimeException) as caught:
        requirements_of(requires, emulate)
    assert (caught.value.code, caught.value.field) == (1418, field)
    assert words in caught.value.next_step


def test_what_a_driver_lacks_is_refused():
    require(frozenset({Capability.PEEK}), Capability.PEEK)
    with pytest.raises(OMSUnsupportException, match="peek"):
        require(frozenset({Capability.COPY}), Capability.PEEK)
