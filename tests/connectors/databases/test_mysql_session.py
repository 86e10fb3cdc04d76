"""The login to MySQL and MariaDB, its TLS, and the modes of a session."""

import datetime
import ssl
import traceback
from urllib.parse import quote

import pytest

from openmessaging.connectors.interface import ConnectException
from tests.connectors.databases.capturing import TABLE, Capture, fails, summary
from tests.connectors.databases.servers import execute
from tests.connectors.databases.tasks import Task, rows, sql, write
from tests.connectors.lazy import LazyModule

database = LazyModule("openmessaging.connectors.builtin.sql.database")
UNUSED = "mysql://user@127.0.0.1/db"


@pytest.mark.parametrize(("password", "charset"), [("Grüße1", "utf8mb4"), ("p€ss", "utf8mb4"), ("Grüße1", "latin1")])
def test_a_password_need_not_be_ascii(mysql, password, charset):
    user = mysql.rpartition("/")[2]
    create = f"CREATE USER {user} IDENTIFIED BY '{password}'"
    execute(f"{mysql}?charset={charset}", *TABLE, create, f"GRANT SELECT ON * TO {user}")
    url = mysql.replace("root@", f"{user}@")
    assert len(Task(sql.query, url, password=password, table="t").run()) == 1
    assert len(rows(mysql.replace("root@", f"{user}:{quote(password)}@"))) == 1
    fails(Task(sql.query, url, password=password * 2, table="t"), "Check the user and the password")


@pytest.mark.parametrize("scheme", ["mysql", "postgresql"])
@pytest.mark.parametrize(
    ("in_url", "password"),
    [
        *((each, None) for each in ("a@hush", "a@hush/b", "a@b/hush", "a@b?hush", "a@b:hush", "a@b/hush=c", "hush%00")),
        ("", "hush\udcfc"),
        ("", "hush\0"),
    ],
)
def test_no_part_of_a_password_is_shown(scheme, in_url, password):
    with pytest.raises(ValueError, match=r"password|must look like") as caught:
        database.Database(f"{scheme}://user:{in_url}@127.0.0.1/db", password)
    assert "hush" not in "".join(traceback.format_exception(caught.value))


@pytest.mark.parametrize("rest", ["a@b", "db?application_name=a@b/c"])
def test_other_parts_of_a_url_may_have_an_at(rest):
    database.Database(f"postgresql://user:secret@127.0.0.1/{rest}")


@pytest.mark.parametrize("option", ["sslmode=require", "ssl-mode=REQUIRED", "ssl=true", "ssl_verify_cert=maybe"])
def test_an_option_that_the_driver_would_fail_on_is_named(option):
    with pytest.raises(ValueError, match=f"url: .*{option.partition('=')[0]}"):
        database.Database(f"{UNUSED}?{option}")


@pytest.mark.parametrize(
    ("options", "checks"),
    [
        ("ssl_capath=.", (True, True)),
        ("ssl_capath=.&ssl_verify_identity=true", (True, True)),
        ("ssl_capath=.&ssl_verify_identity=false", (True, False)),
        ("ssl_capath=.&ssl_check_hostname=false", (True, False)),
        ("ssl_verify_identity=true&ssl_disabled=false", (True, True)),
        ("ssl_verify_cert=true", (True, False)),
        ("ssl_verify_cert=false", (False, False)),
    ],
)
def test_what_tls_checks(options, checks):
    class Dialect:
        def connect(self, **arguments):
            self.arguments = arguments
            return self

    made = database.mysql_session.connect(Dialect(), None, None, database.Database(f"{UNUSED}?{options}").arguments)
    context = made.arguments["ssl"]
    assert (context.verify_mode == ssl.CERT_REQUIRED, context.check_hostname) == checks
    assert not [name for name in made.arguments if name.startswith("ssl_")]


def test_a_missing_certificate_is_named(mysql, tmp_path):
    with pytest.raises(ConnectException, match=r"ssl_ca=.*none\.pem: No such file"):
        rows(f"{mysql}?ssl_ca={tmp_path}/none.pem")


MODES = """ANSI ANSI_QUOTES DB2 EMPTY_STRING_IS_NULL HIGH_NOT_PRECEDENCE IGNORE_SPACE MAXDB MSSQL MYSQL323 MYSQL40
    NO_BACKSLASH_ESCAPES NO_FIELD_OPTIONS NO_KEY_OPTIONS NO_TABLE_OPTIONS NO_UNSIGNED_SUBTRACTION ONLY_FULL_GROUP_BY
    ORACLE PAD_CHAR_TO_FULL_LENGTH PIPES_AS_CONCAT POSTGRESQL REAL_AS_FLOAT SIMULTANEOUS_ASSIGNMENT TRADITIONAL"""


def test_the_mode_of_the_server_changes_nothing(mysql, mysql_server):
    columns = "id varchar(9) PRIMARY KEY, day date, at timestamp NULL, doc json, code char(3), data blob"
    execute(mysql, f"CREATE TABLE t ({columns})")
    modes = ",".join(MODES.split()) if mysql_server.is_mariadb else "ANSI,NO_BACKSLASH_ESCAPES,PAD_CHAR_TO_FULL_LENGTH"
    options, copy = f"?init_command=SET+sql_mode='{modes}'", mysql_server.create_database()
    add = "INSERT INTO t VALUES ('{}', '2020-01-02', '2020-01-02 03:04:05', '[1]', '', 0x5c27)".format
    execute(mysql, add(r"a\\''"))
    plain, task = Capture(mysql), Capture(mysql + options)
    expected, found = plain.snapshot(), task.snapshot()
    execute(mysql, add(""))
    expected, found = expected + plain.run(1), found + task.run(1)
    assert summary(found) == [("create", "a\\'"), ("create", "")]
    assert [(each.data, each.schema) for each in found] == [(each.data, each.schema) for each in expected]
    write(copy + options, found, table="t")
    write(copy, expected, table="plain")
    assert rows(copy + options) == rows(copy, "plain")
    assert execute(copy, "SELECT day FROM t") == [(datetime.date(2020, 1, 2),)] * 2


def test_a_query_has_the_syntax_of_the_server(mysql):
    execute(mysql, *TABLE)
    url = f"{mysql}?init_command=SET+sql_mode='ANSI,NO_BACKSLASH_ESCAPES'"
    assert Task(sql.query, url, query="""SELECT "n" || '\\' AS text FROM t""").run()[0].data == {"text": "1\\"}
