import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from openmessaging.connectors import InvalidPipeline, plugins
from openmessaging.connectors.lint import lint
from openmessaging.connectors.pipeline import Step


@pytest.fixture(autouse=True)
def imports_as_before(monkeypatch):
    monkeypatch.setattr(sys, "path", sys.path[:])
    yield
    sys.modules.pop("mine", None)


@dataclass
class Writer:
    path: Path
    size: int = 1
    sync: bool = True

    def __post_init__(self):
        if self.size < 0:
            raise ValueError("the size is negative")

    def put(self, records): ...


def test_settings_are_converted_by_their_annotations(monkeypatch):
    monkeypatch.setenv("SIZE", "5")
    step = Step(f"{__name__}:Writer", {"path": "a", "size": "${SIZE}", "sync": "no"})
    assert plugins.bind("sink", step) == Writer(Path("a"), 5, False)


def annotated_for_type_checkers(record: Unimported, *, size: int, shape: Unimported, token: Secret):  # noqa: F821
    return record


def test_annotations_may_name_what_only_type_checkers_import():
    settings = plugins.find("transform", f"{__name__}:annotated_for_type_checkers").settings

    assert (settings["size"].annotation, settings["shape"].annotation) == (int, Any)
    assert [name for name, setting in settings.items() if setting.secret] == ["token"]


def test_lint_asks_the_constructor():
    (fault,) = lint({"name": "a", "sink": {"type": f"{__name__}:Writer", "path": "a", "size": -1}})
    assert str(fault) == "sink: the size is negative"


@pytest.mark.parametrize("kind", plugins.KINDS)
def test_every_builtin_describes_its_settings(kind):
    for name in plugins.builtins(kind):
        plugin = plugins.find(kind, name)
        assert plugin.summary
        assert [each.name for each in plugin.settings.values() if not each.doc] == [], name


@pytest.mark.parametrize("module", ["mine", "queue"])
def test_each_pipeline_gets_the_module_beside_it(tmp_path, module):
    for name in "ab":
        (tmp_path / name).mkdir()
        (tmp_path / name / f"{module}.py").write_text(f"def step(record): return {name!r}")
    assert [plugins.bind("transform", Step(f"{module}:step"), str(tmp_path / name))(0) for name in "aba"] == list("aba")


def test_an_entry_point_is_a_type(tmp_path):
    (info := tmp_path / "mine-1.dist-info").mkdir()
    (info / "METADATA").write_text("Name: mine\nVersion: 1")
    (info / "entry_points.txt").write_text(f"[openmessaging.sinks]\nwriter = {__name__}:Writer")
    sys.path.append(str(tmp_path))
    assert plugins.find("sink", "writer").target is Writer


@pytest.mark.parametrize(
    ("kind", "name", "code", "message"),
    [
        ("sink", "absent:step", "", "there is no module absent"),
        ("sink", "mine.py:step", "", "write steps:clean"),
        ("sink", "mine:step", "steps = 1", "Did you mean 'steps'"),
        ("sink", "mine:step", "step = 1", "not a function or class"),
        ("sink", "mine:step", "\n1 / 0", r"ZeroDivisionError.*mine\.py, line 2"),
        ("sink", "mine:step", "def (", "SyntaxError.*line 1"),
        ("sink", "mine:step", "raise ModuleNotFoundError(name='pymysql')", r"openmessaging\[mysql\]"),
        ("sink", "mine:step", "def step(records, path): ...", "settings come after the"),
        ("sink", "mine:step", "class step: ...", "no method put"),
        ("sink", "mine:step", "def step(records): yield", "it yields"),
        ("source", "mine:step", "async def step(context): ...", "must yield"),
        ("transform", "mine:step", "async def step(record): ...", "plain function"),
    ],
)
def test_a_wrong_plugin_is_explained(tmp_path, kind, name, code, message):
    (tmp_path / "mine.py").write_text(code)
    with pytest.raises(InvalidPipeline, match=message):
        plugins.find(kind, name, str(tmp_path))


def test_plugins_are_imported_one_at_a_time(tmp_path):
    for name, other in (("slow_one", "slow_two"), ("slow_two", "slow_one")):
        (tmp_path / f"{name}.py").write_text(
            f"import sys, time\ntime.sleep(0.2)\nother = sys.modules.get({other!r})\n"
            "alone = other is None or hasattr(other, 'alone')\n"
        )
    with ThreadPoolExecutor(2) as pool:
        assert all(pool.map(plugins.load, ["slow_one:alone", "slow_two:alone"], [str(tmp_path)] * 2))
