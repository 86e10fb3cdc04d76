from pathlib import Path

import pytest

from tests.released import released


@pytest.fixture
def then(request: pytest.FixtureRequest) -> Path:
    """The sources of the release that the test gives as an indirect parameter. The folder has the commit's name."""
    return released(request.param)
