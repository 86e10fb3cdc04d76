import subprocess
import sys
from importlib.util import find_spec

import duckdb
import pytest

from openmessaging import streaming
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.streaming.queries.database import missing_extension, open_database


@pytest.mark.parametrize(
    ("query", "step"), [("from read_xlsx('a.xlsx')", 'oms sql "install excel"'), ("select st_area(1)", "of your own")]
)
def test_a_missing_extension_is_named_and_not_fetched(tmp_path, monkeypatch, query, step):
    monkeypatch.setenv("HOME", str(tmp_path))
    # An attempt to install from this empty folder would end with another error.
    with (
        open_database(autoinstall_extension_repository=str(tmp_path)) as database,
        pytest.raises(duckdb.Error) as raised,
    ):
        database.sql(query)
    assert step in missing_extension(raised.value)[1]


def test_a_query_installs_an_extension_only_when_it_says_so(mq, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    assert streaming.sql(mq, "select current_setting('autoinstall_known_extensions')")[0].to_pylist() == [False]
    with pytest.raises(OMSRuntimeException, match=r"repository/.*excel\.duckdb_extension"):
        streaming.sql(mq, f"install excel from '{tmp_path}/repository'")


def test_errors_keep_their_kinds_beside_the_client_of_pulsar():
    if find_spec("pulsar") is None:
        pytest.skip("pulsar-client has no build for this Python")

    # In a new process, because the library that is imported last would translate the errors of both.
    program = "import duckdb, pulsar; duckdb.sql('selec 1')"
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert "ParserException" in ended.stderr
