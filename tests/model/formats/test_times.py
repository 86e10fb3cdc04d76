"""Subclasses of datetime and timedelta arrive with their value, or are refused."""

from datetime import datetime, timedelta
from typing import Annotated, Any

import pydantic
import pytest

import openmessaging as oms
from openmessaging.model.formats.codec import JsonCodec, MessagePackCodec
from openmessaging.tasks.arguments import values
from openmessaging.testing import TestApp


class Missing(datetime):
    """Equals nothing, as pandas.NaT does."""

    __hash__ = datetime.__hash__

    def __eq__(self, other):
        return False

    def __ne__(self, other):
        return True


class Row(pydantic.BaseModel):
    value: Any


@pytest.fixture
def pandas():
    return pytest.importorskip("pandas")


async def test_a_missing_time_is_refused_as_argument_and_as_result():
    app = oms.App("memory://never-opened")

    @app.task
    async def latest(rows=()):
        return Missing(1, 1, 1)

    async with TestApp(app):
        with pytest.raises(TypeError, match=r"argument rows.*use None"):
            await latest.aenqueue([{"at": Missing(1, 1, 1)}])

        handle = await latest.aenqueue()
        assert "use None" in (await handle.ajob(wait=5)).error


@pytest.mark.slow
@pytest.mark.parametrize("write", [values.write, JsonCodec().encode, MessagePackCodec().encode])
def test_values_of_pandas_that_would_change_are_refused(pandas, write):
    numpy = pytest.importorskip("numpy")
    far = pandas.Timestamp(numpy.datetime64("12000-01-01"))
    long = pandas.Timedelta(numpy.timedelta64(10**15, "s"))

    for value in (pandas.NaT, pandas.Timestamp(1), pandas.Timedelta(1001), far, long):
        for shape in (value, Row(value=[value])):
            with pytest.raises(TypeError, match="cannot be written"):
                write(shape)

    for value in (pandas.NA, numpy.datetime64("NaT", "s")):
        with pytest.raises(TypeError, match="cannot be written"):
            write(value)


@pytest.mark.slow
def test_exact_values_of_pandas_still_arrive(pandas):
    assert values.read(values.write(pandas.Timedelta("-1h"))) == timedelta(hours=-1)

    for twice_on_the_clock in ("2026-10-25T00:30Z", "2026-10-25T01:30Z"):
        moment = pandas.Timestamp(twice_on_the_clock).tz_convert("Europe/Berlin")
        assert values.read(values.write(moment)).timestamp() == moment.timestamp()


@pytest.mark.slow
def test_a_model_may_write_such_a_time_itself(pandas):
    class Reading(pydantic.BaseModel):
        at: Annotated[Any, pydantic.PlainSerializer(str, when_used="json")]
        seen: Any = pydantic.Field(exclude=True)

    for value in (pandas.NaT, pandas.Timestamp(1)):
        assert JsonCodec().encode(Reading(at=value, seen=value)).decode() == f'{{"at":"{value}"}}'
