"""The fixture with which these tests make background work fail."""

from collections.abc import Iterator

import pytest

from tests.supervision.faults import Faults, injecting


@pytest.fixture(autouse=True)
def faults() -> Iterator[Faults]:
    with injecting() as faults:
        yield faults
