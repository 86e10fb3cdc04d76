"""PostgreSQL's URLs, and the encryption that they lead to. Nothing here connects."""

import os
import ssl
import subprocess
import sys
import traceback
from urllib.parse import quote

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

import openmessaging as oms
from openmessaging.cli.mirror import _identity
from openmessaging.drivers.postgresql.dialer import Dialer
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.runtime.drivers import resolve

DB = [("db.invalid", 5432)]
SOCKET = [("/cloudsql/p:r:i", 5432)]


@pytest.fixture(autouse=True)
def environment(monkeypatch, tmp_path):
    monkeypatch.setenv("HOME", str(tmp_path))
    for name in [name for name in os.environ if name.startswith("PG")]:
        monkeypatch.delenv(name)


@pytest.mark.parametrize(
    ("url", "addresses", "user", "options"),
    [
        ("postgres://u:hunter2@db.invalid:5432/shop", DB, "u", {}),
        ("oms:postgresql://u:hunter2@db.invalid/shop:space?partitions=2", DB, "u", {"partitions": 2}),
        ("postgresql://u:hunter2@db.invalid/shop?options=endpoint%3Dep-1\n", DB, "u", {"options": "endpoint=ep-1"}),
        ("postgres://u.ref:hunter2@db.invalid/shop?supa=base-pooler.x&pgbouncer=true&pool_timeout=1", DB, "u.ref", {}),
        ("postgres://u@server:hunter2@db.invalid/shop?sslmode=require", DB, "u@server", {"sslmode": "require"}),
        ("postgres://db.invalid?user=u@server&password=hunter2&dbname=shop", DB, "u@server", {}),
        ("postgresql+psycopg://u:hunter2@db.invalid/shop?options=-c+a%3Db", DB, "u", {"options": "-c a=b"}),
        ("postgresql://u:hunter2@localhost/shop?host=/cloudsql/p:r:i", SOCKET, "u", {}),
        ("postgresql+pg8000://u:hunter2@/shop?unix_sock=/cloudsql/p:r:i/.s.PGSQL.5432", SOCKET, "u", {}),
        ("postgresql://u:hunter2@%2Frun%2Fpg:1/shop", [("/run/pg", 1)], "u", {}),
        ("postgresql://:hunter2@a:1,[::1]/shop?target_session_attrs=any", [("a", 1), ("::1", 5432)], None, {}),
        ("postgresql+asyncpg://u:hunter2@/shop?host=a:1&host=b:2", [("a", 1), ("b", 2)], "u", {}),
        ("postgresql://u:hunter2@/shop?host=a,b&port=1,2", [("a", 1), ("b", 2)], "u", {}),
    ],
)
def test_the_forms_of_providers_and_clients(url, addresses, user, options):
    point = resolve(url)
    assert (point.driver, point.addresses, point.account_id) == ("postgresql", addresses, user)
    assert (point.region, point.options, point.attributes()["ACCOUNT_KEY"]) == ("shop", options, "hunter2")
    assert resolve(point.url) == replace(point, account_key=None)
    assert "hunter2" not in f"{point!r} {oms.connect(url).url} {oms.App(url).url}"


@given(st.lists(st.text(min_size=1), min_size=3, max_size=3))
def test_parts_are_percent_decoded(parts):
    point = resolve("postgres://{}:{}@db.invalid/{}".format(*(quote(each, safe="") for each in parts)))
    assert [point.account_id, point.account_key, point.region] == parts


@pytest.mark.parametrize(
    "url",
    [
        *(f"postgres://u:{start}hunter2@db.invalid/shop" for start in ("a/", "1/", "1?", "1?a=", "\t")),
        *(f"{start}u:hunter2@db.invalid/shop" for start in (" postgres://", "psql 'postgres://", "postgres:/")),
        *(f"postgres://db.invalid?{start}hunter2" for start in ("sslpassword=", "password=a&", "ACCOUNT_KEY=")),
        "postgres://u:hunter2",
        "postgres://u:hunter2@db.invalid:0",
        "postgres://u:hunter2@db.invalid?sslmod=require",
        "jdbc:postgresql://db.invalid/shop?user=u&password=hunter2",
    ],
)
def test_a_malformed_url_is_refused_without_its_password(url):
    with pytest.raises(OMSRuntimeException, match="10001") as caught:
        resolve(url)
    assert "hunter2" not in "".join(traceback.format_exception(caught.value))


def test_parsing_needs_no_client_library():
    program = "import sys; sys.modules['asyncpg'] = None; import openmessaging as oms; oms.App('postgres://u:p@h').url"
    subprocess.run([sys.executable, "-c", program + ".index('u@h')"], check=True)


def test_the_password_does_not_follow_an_app_to_another_url():
    app = oms.App("postgres://u:hunter2@db.invalid/shop")
    app.url, app.attributes = app.url, {"schema": "jobs"}
    assert app.attributes == {"schema": "jobs", "ACCOUNT_KEY": "hunter2"}
    app.url = "redis://other.invalid"
    assert app.attributes == {"schema": "jobs"}


def test_a_mirror_resumes_after_a_new_password_but_not_in_another_schema():
    assert _identity("postgres://u:old@a/shop") == _identity("postgresql://v:new@a:5432/shop?sslmode=require")
    assert _identity("postgres://a/shop") != _identity("postgres://a/shop?schema=other")


def encryption(rest, **attributes):
    point = resolve(f"postgres://{rest}")
    chosen = Dialer(point, point.attributes(attributes))._tls[point.hosts[0][0]].argument()
    return chosen if isinstance(chosen, str) else "verify-full" if chosen.check_hostname else "require"


def test_a_password_goes_to_another_machine_only_over_tls(monkeypatch, tmp_path):
    assert encryption("u@db.invalid") == encryption("u:p@localhost") == "prefer"
    assert encryption("u:p@db.invalid") == encryption("u@db.invalid", ACCOUNT_KEY=str) == "require"
    assert encryption("u:p@db.invalid", ALLOW_CLEARTEXT="false") == "require"
    assert encryption("u:p@db.invalid", ALLOW_CLEARTEXT=True) == encryption("u:p@db.invalid?sslmode=prefer") == "prefer"
    assert encryption("u:p@db.invalid?sslmode=disable") == "disable"
    monkeypatch.setenv("PGPASSWORD", "p")
    assert encryption("u@db.invalid") == "require"
    monkeypatch.delenv("PGPASSWORD")
    (tmp_path / ".pgpass").touch()
    assert encryption("u@db.invalid") == "require"


@pytest.mark.parametrize("option", ["channel_binding=require", "sslrootcert=system", "sslaccept=strict", "TLS=true"])
def test_options_that_need_a_verified_host(option):
    assert encryption(f"db.invalid?sslmode=require&{option}") == "verify-full"
    with pytest.raises(OMSRuntimeException, match="contradicts"):
        encryption(f"db.invalid?sslmode=disable&{option}")


@pytest.mark.parametrize("option", ["channel_binding=require", "gssencmode=require", "require_auth=md5", "sslmode=on"])
def test_protection_that_cannot_be_given_is_refused(option):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    with pytest.raises(OMSRuntimeException, match="1418"):
        encryption(f"db.invalid?{option}", TLS=context)


@pytest.mark.parametrize(
    "option",
    [
        "max_connections=0",
        "max_connections=many",
        "connect_timeout=soon",
        "hostaddr=name",
        "hostaddr=127.0.0.1,127.0.0.2",
        "ssl_min_protocol_version=3",
        "ssl_max_protocol_version=TLSv1",
    ],
)
def test_an_invalid_value_is_refused_with_its_option(option):
    with pytest.raises(OMSRuntimeException, match=f"1418.*{option.partition('=')[0]}"):
        encryption(f"db.invalid?{option}")
