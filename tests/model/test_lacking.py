"""What is said where a system lacks something."""

import pytest

from openmessaging.model.errors import OMSRuntimeException, OMSUnsupportException
from openmessaging.model.spi import Capability, capabilities_of, missing_capability, next_step_for


def test_an_error_names_the_field_and_both_ways_out() -> None:
    failure = missing_capability(Capability.DELAY, "delayTime")
    assert isinstance(failure, OMSUnsupportException)
    assert failure.field == "delayTime"
    assert "emulate=['delay']" in failure.next_step
    assert "embedded" in failure.next_step


def test_what_cannot_be_emulated_has_one_way_out() -> None:
    assert "emulat" not in next_step_for(Capability.BACKUP)
    assert next_step_for(Capability.BACKUP).startswith("Use a system that has 'backup'")


def test_names_of_capabilities() -> None:
    assert capabilities_of(["delay", Capability.FILTER], "requires") == {Capability.DELAY, Capability.FILTER}
    assert capabilities_of("delay", "requires") == {Capability.DELAY}
    with pytest.raises(OMSRuntimeException, match="'later'"):
        capabilities_of(["later"], "requires")
