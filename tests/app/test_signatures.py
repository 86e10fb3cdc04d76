"""`help()` and `inspect.signature` show the options that a function takes as `**options`."""

import inspect
import pydoc
import re

import pytest

import openmessaging as oms
from openmessaging.app.sender import Publisher
from openmessaging.jobs import Module, Task
from openmessaging.model.arguments import keywords
from openmessaging.tasks import options
from openmessaging.testing import SyncTestApp, TestApp

DECLARED = vars(keywords) | vars(options)


def methods_with_options():
    for owner in (oms.App, Module, Task, Publisher, TestApp, SyncTestApp):
        for name, method in inspect.getmembers(owner, inspect.isfunction):
            for annotation in method.__annotations__.values():
                if unpacked := re.fullmatch(r"Unpack\[(\w+)\]", str(annotation)):
                    yield pytest.param(method, DECLARED[unpacked[1]], id=f"{owner.__name__}.{name}")


@pytest.mark.parametrize(("method", "declared"), list(methods_with_options()))
def test_each_option_is_an_optional_keyword_parameter(method, declared):
    parameters = inspect.signature(method).parameters
    for name in declared.__annotations__:
        assert parameters[name].kind is inspect.Parameter.KEYWORD_ONLY
        assert parameters[name].default is not inspect.Parameter.empty


@pytest.mark.parametrize(("method", "option"), [(oms.App.task, "retry"), (Task.using, "job_id")])
def test_the_options_of_tasks_are_shown_and_explained(method, option):
    assert re.search(rf"\b{option}: [^:=]+ = \.\.\.", pydoc.render_doc(method, renderer=pydoc.plaintext))

    parameters = inspect.signature(method).parameters.values()
    names = {each.name for each in parameters if each.kind is each.KEYWORD_ONLY}
    assert names <= set(re.findall(r"^    (\w+): ", inspect.getdoc(method), re.MULTILINE))


def test_an_unknown_option_is_still_answered_with_advice():
    with pytest.raises(TypeError, match=r"'max_retries'\. Write retry=oms\.Backoff\(max_delivery="):
        Module().task(max_retries=3)
