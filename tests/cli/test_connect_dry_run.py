"""A dry run refuses what a run would, also where that depends on earlier runs."""

import json

import pytest

from tests.cli.conftest import Oms
from tests.connectors.databases.servers import execute
from tests.connectors.records.test_hiding import SECRET, mask
from tests.connectors.worker.support import named
from tests.connectors.worker.test_hiding import quotes

pytest.importorskip("sqlalchemy")


@pytest.fixture
def users(tmp_path):
    url = f"sqlite:///{tmp_path}/source.db"
    execute(url, "CREATE TABLE users (id int PRIMARY KEY, email text, phone text)")
    execute(url, f"INSERT INTO users VALUES (1, '{SECRET}', '555')")
    return url


def write(directory, url, transform, *, in_sink=False):
    definition = {"source": {"type": "sql", "url": url, "table": "users"}, "sink": {"type": "stdout"}}
    (definition["sink"] if in_sink else definition)["transforms"] = [transform]
    path = directory / "p.yaml"
    path.write_text(json.dumps(definition))
    return str(path)


@pytest.mark.parametrize("in_sink", [False, True])
@pytest.mark.parametrize("fields", [["email", "phone"], ["email"]], ids=" ".join)
def test_a_renamed_column_is_not_shown(oms_cli: Oms, tmp_path, users, fields, in_sink):
    file = write(tmp_path, users, mask(*fields), in_sink=in_sink)
    oms_cli("connect", "run", file)
    execute(users, "ALTER TABLE users RENAME COLUMN email TO address")

    refused = oms_cli("connect", "dry-run", file, code=1)
    assert "both the old and the new name" in refused.stdout
    assert SECRET not in refused.stdout + refused.stderr

    write(tmp_path, users, mask(*fields, "address"), in_sink=in_sink)
    assert SECRET not in oms_cli("connect", "dry-run", file).stdout


def test_earlier_runs_are_found_in_a_separate_state(oms_cli: Oms, tmp_path, users):
    file = write(tmp_path, users, mask("email", "phone"))
    state = str(tmp_path / "state")
    oms_cli("connect", "run", file, "--state", state)
    execute(users, "ALTER TABLE users RENAME COLUMN email TO address")

    assert SECRET not in oms_cli("connect", "dry-run", file, "--state", state, code=1).stdout


def test_an_error_shows_no_hidden_value(oms_cli: Oms, tmp_path):
    (tmp_path / "a.csv").write_text(f"pin,card\n{SECRET},1\n1,{SECRET}\n")
    source = {"type": "file", "path": str(tmp_path / "a.csv"), "columns": {"pin": "int64", "card": "string"}}
    transforms = named([quotes, mask("pin", "card")])
    file = tmp_path / "p.yaml"
    file.write_text(json.dumps({"source": source, "transforms": transforms}))

    shown = oms_cli("connect", "dry-run", str(file), code=1).stdout
    assert "a hidden value" in shown
    assert "cannot handle" in shown
    assert SECRET not in shown


def test_no_store_is_needed_or_made(oms_cli: Oms, tmp_path, users):
    assert "earlier runs" not in oms_cli("connect", "dry-run", write(tmp_path, users, mask("email"))).stderr
    assert not oms_cli.directory.exists()


def test_a_state_that_cannot_be_read_causes_a_warning(oms_cli: Oms, tmp_path, users):
    shown = oms_cli("connect", "dry-run", write(tmp_path, users, mask("email")), "--state", " ")
    assert "earlier runs" in shown.stderr
