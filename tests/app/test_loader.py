"""Finding apps by name."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

import openmessaging as oms
from openmessaging.app.loader import load

ROOT = Path(__file__).parent.parent.parent


def test_by_module_and_name() -> None:
    from tests.app import program

    assert load("tests.app.program:app") is program.app
    assert load("tests.app.program") is program.app


@pytest.mark.parametrize("target", ["no_such_module:app", "tests.app.program:order", "tests.app.program:Order"])
def test_what_is_not_there_is_told(target: str) -> None:
    with pytest.raises(oms.OMSRuntimeException) as caught:
        load(target)
    assert caught.value.code == 1418


def test_in_the_current_directory_and_its_own_failures(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("sys.path", [str(tmp_path)])
    for name, text, wanted in (
        ("broken_import", "\nimport not_installed_here", "line 2: ModuleNotFoundError: .*not_installed_here"),
        ("broken_name", "\n\nunknown()", "line 3: NameError: .*unknown"),
        ("broken_syntax", "a = 1\nwhile", "line 2: SyntaxError"),
    ):
        (tmp_path / f"{name}.py").write_text(text)
        with pytest.raises(oms.OMSRuntimeException, match=wanted) as caught:
            load(name)
        assert f"{name}.py" in str(caught.value)
        assert caught.value.code == 1418


def test_a_mistake_in_a_listener_is_told_as_it_is(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "bad_listener.py").write_text(
        "import openmessaging as oms\napp = oms.App('oms:memory:x')\n@app.listener('q', batch=2)\ndef f(x: int): ..."
    )
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("sys.path", [str(tmp_path)])
    with pytest.raises(oms.OMSRuntimeException, match=r"f, parameter x: a batch gets a list"):
        load("bad_listener")


def test_an_app_of_a_django_project(tmp_path: Path) -> None:
    """Its models can be imported, and the admin's own checks find nothing wrong with the outbox."""
    apps = ["admin", "auth", "contenttypes", "messages", "sessions"]
    settings = f"""
INSTALLED_APPS = [*{[f"django.contrib.{each}" for each in apps]}, "openmessaging.app.outbox.django"]
DATABASES = {{"default": {{"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}}}
"""
    (tmp_path / "shop_settings.py").write_text(settings)
    program = """
from django.contrib import admin
from openmessaging.app.outbox.django.models import OutboxMessage
from openmessaging.app.outbox.django.rows import DjangoOutbox
import openmessaging as oms
admin.autodiscover()
assert admin.site.is_registered(OutboxMessage)
assert not admin.site.get_model_admin(OutboxMessage).check()
app = oms.App("oms:memory:django", title="relay of a project")
app.relay(DjangoOutbox())
"""
    (tmp_path / "relay.py").write_text(program)
    command = [sys.executable, "-m", "openmessaging.cli", "docs", "relay:app"]
    path = f"{tmp_path}{os.pathsep}{ROOT}"
    environment = os.environ | {"DJANGO_SETTINGS_MODULE": "shop_settings", "PYTHONPATH": path}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=60)
    assert "relay of a project" in done.stdout, done.stderr


@pytest.mark.parametrize(
    ("target", "text"),
    [
        ("json:JSONDecoder", r"'module:function\(\)'"),
        ("json:JSONDecoder()", "returned JSONDecoder, not an oms.App"),
        ("json:loads()", r"calling json:loads\(\) failed .* TypeError"),
    ],
)
def test_a_wrong_factory_is_explained(target, text):
    with pytest.raises(oms.OMSRuntimeException, match=text):
        load(target)
