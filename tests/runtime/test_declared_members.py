"""The runtime reads only declared members of drivers and subscriptions, and never probes for them."""

import ast
from pathlib import Path

import pytest

from openmessaging import blocking, connect, runtime

NOT_DRIVERS = {"os", "asyncio", "listener", "value", "coroutine", "library", "database_error", "dbapi_connection"}
"""Variables that are not drivers, and so may be inspected with `getattr`."""


def probes(source):
    """The calls of `hasattr`, and of `getattr` with a default: they take a misspelt name for a missing member."""
    for node in ast.walk(ast.parse(source)):
        shape = isinstance(node, ast.Call) and (ast.unparse(node.func), len(node.args))
        if shape in (("hasattr", 2), ("getattr", 3)) and ast.unparse(node.args[0]) not in NOT_DRIVERS:
            yield ast.unparse(node)


def test_a_probe_is_found():
    assert len(list(probes("hasattr(driver, 'a') or getattr(self.inner, 'b', None) or getattr(driver, name)"))) == 2


def test_the_runtime_has_no_probe():
    sources = {path: path.read_text("utf-8") for path in Path(runtime.__file__).parent.rglob("*.py")}
    found = [f"{path}: {probe}" for path, text in sources.items() if "attr(" in text for probe in probes(text)]
    assert found == [], "declare the member, with its default, in model/spi.py"


async def test_a_misspelt_member_is_an_error_behind_the_timeouts(memory):
    async with connect(memory) as access_point, access_point.create_pull_consumer("q") as consumer:
        driver, subscription = await access_point.get_driver(), consumer._buffer.subscription("default://q")
        assert (driver.in_process, driver.emulated) == (True, frozenset())
        for wrapper, name in ((driver, "in_proces"), (subscription, "keep_time")):
            with pytest.raises(AttributeError):
                getattr(wrapper, name)


def test_a_misspelt_member_is_an_error_behind_the_bridge(served):
    with blocking.connect(served) as access_point, access_point.create_pull_consumer("q") as consumer:
        driver, subscription = access_point.get_driver(), consumer._buffer.subscription("default://q")
        assert (driver.in_process, driver.deliver_direct, driver.emulated) == (False, None, frozenset())
        for wrapper, name in ((driver, "in_proces"), (subscription, "keep_time")):
            with pytest.raises(AttributeError):
                getattr(wrapper, name)
