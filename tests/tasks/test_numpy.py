"""Numpy's scalars arrive as equal values, or are refused."""

import asyncio
from datetime import date, datetime, timedelta
from typing import Any

import pydantic
import pytest

from openmessaging.jobs import current_job
from openmessaging.tasks.arguments.parameters import Parameters
from openmessaging.testing import TestApp
from tests.model.odd_values import numpy_scalar


class Row(pydantic.BaseModel):
    value: Any


@pytest.fixture
def numpy():
    return pytest.importorskip("numpy")


def arrived(value, kind=Any):
    def task(argument: kind): ...

    parameters = Parameters(task, {})
    return parameters.read(parameters.write([value], {})).args[0]


async def test_a_scalar_is_an_argument_a_progress_and_a_result(app):
    @app.task
    async def double(number: int) -> int:
        current_job().progress({"share": numpy_scalar(0.5)})
        await asyncio.sleep(5)  # The clock is virtual.
        return numpy_scalar(2 * number)

    async with TestApp(app) as test:
        handle = await double.aenqueue(numpy_scalar(4))
        await test.advance(1)
        assert (await handle.ajob()).progress == {"share": 0.5}
        await test.advance(5)
        assert await handle.aresult() == 8


@pytest.mark.slow
def test_scalars_arrive_as_built_in_values_or_as_annotated(numpy):
    for scalar, plain in [
        (numpy.uint64(2**64 - 1), 2**64 - 1),
        (numpy.float32(0.5), 0.5),
        (numpy.float64(0.1), 0.1),
        (numpy.bool_(True), True),
        (numpy.datetime64("2026-01-31"), date(2026, 1, 31)),
        (numpy.datetime64(1000, "ns"), datetime(1970, 1, 1, microsecond=1)),
        (numpy.timedelta64(2, "s"), timedelta(seconds=2)),
    ]:
        assert repr(arrived(scalar)) == repr(plain)
        assert repr(arrived(Row(value={1: scalar}), Row).value) == repr({1: plain})

        typed = arrived(scalar, type(scalar))
        assert (type(typed), typed) == (type(scalar), scalar)


@pytest.mark.slow
def test_no_value_is_changed(numpy):
    times = [numpy.datetime64("NaT", "ns"), numpy.datetime64(1, "ns"), numpy.datetime64("12000-01-01")]
    for value in [*times, numpy.timedelta64(1, "M"), numpy.ma.masked, numpy.array([1])]:
        with pytest.raises(TypeError, match="cannot be written"):
            arrived(value)

    for value, kind in [(0.1, numpy.float32), (300, numpy.int8), (None, numpy.float64), (10**15, numpy.bytes_)]:
        assert repr(arrived(value, kind)) == repr(value)
