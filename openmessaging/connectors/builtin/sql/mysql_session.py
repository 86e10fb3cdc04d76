"""A session with MySQL or MariaDB: its login, its TLS, and the settings that keep values as they are."""

from __future__ import annotations

import inspect
import ssl
from contextlib import suppress
from typing import Any

import sqlalchemy as sa

from openmessaging.connectors.interface import ConnectException

_ACCESS_DENIED = 1045
_TLS_FLAGS = ("ssl_disabled", "ssl_verify_cert", "ssl_verify_identity")
_KEPT_MODES = {
    "ALLOW_INVALID_DATES",
    "ERROR_FOR_DIVISION_BY_ZERO",
    "NO_ENGINE_SUBSTITUTION",
    "NO_ZERO_DATE",
    "NO_ZERO_IN_DATE",
    "TIME_ROUND_FRACTIONAL",
    "TIME_TRUNCATE_FRACTIONAL",
}
"""The modes that say what may be stored. Others change what statements and types mean, or hide parts of definitions."""
_GARBLING_MODES = {"EMPTY_STRING_IS_NULL", "PAD_CHAR_TO_FULL_LENGTH"}
# Outside strict mode, MySQL cuts values to fit. It also takes a key of 0 for "generate one".
_NEEDED_MODES = {"STRICT_ALL_TABLES", "NO_AUTO_VALUE_ON_ZERO"}


def check_options(driver: Any, arguments: dict[str, Any]) -> None:
    """Raise ValueError for an option of the URL that PyMySQL would fail on."""
    known = inspect.signature(driver.connect).parameters
    for name, value in arguments.items():
        if name not in known or (name == "ssl" and not isinstance(value, dict)):
            raise ValueError(
                f"url: MySQL's driver has no option {name!r}. Leave it out. For TLS, give ssl_ca=FILE or "
                "ssl_verify_identity=true"
            )
        if name in _TLS_FLAGS:
            try:
                sa.util.asbool(value)
            except ValueError:
                raise ValueError(f"url: {name} must be true or false") from None


def connect(dialect: Any, _record: object, _positional: object, arguments: dict[str, Any]) -> Any:
    """Open a connection of PyMySQL."""
    # PyMySQL's connect_timeout ends with the TCP handshake, and would not cover a server that then says nothing.
    connection = _log_in(dialect, {**_with_tls(arguments), "read_timeout": arguments["connect_timeout"]})
    connection._read_timeout = arguments["read_timeout"]
    return connection


def _log_in(dialect: Any, arguments: dict[str, Any]) -> Any:
    # The server has the hash of the bytes that set the password. Today's clients send UTF-8; PyMySQL's own choice is
    # Latin-1, which is right for an account that was made in that.
    password = arguments.pop("password", "")
    try:
        return dialect.connect(**arguments, password=password.encode())
    except dialect.loaded_dbapi.OperationalError as cause:
        if cause.args[0] == _ACCESS_DENIED and not password.isascii():
            with suppress(UnicodeEncodeError):
                return dialect.connect(**arguments, password=password.encode("latin1"))
        raise


def _with_tls(arguments: dict[str, Any]) -> dict[str, Any]:
    """The arguments with the TLS options as one context.

    Left to them, SQLAlchemy and PyMySQL take "false" for true, and forget the files if there is also a flag.
    """
    rest = dict(arguments)
    flags = {name: sa.util.asbool(rest.pop(name)) for name in _TLS_FLAGS if name in rest}
    given, key_password = rest.pop("ssl", {}), rest.pop("ssl_key_password", "")
    if flags.pop("ssl_disabled", False):
        return {**rest, "ssl_disabled": True}
    if not given and not flags:
        return rest
    try:
        context = ssl.create_default_context(cafile=given.get("ca"), capath=given.get("capath"))
        if "cert" in given:
            context.load_cert_chain(given["cert"], given.get("key"), key_password)
        if "cipher" in given:
            context.set_ciphers(given["cipher"])
    except OSError as cause:
        names = ", ".join(f"ssl_{name}={value}" for name, value in given.items())
        raise ConnectException(f"url: cannot use {names}: {cause.strerror or cause}. Check these options") from None
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # the certificates that MySQL makes for itself would fail
    has_authority = "ca" in given or "capath" in given
    checks_name = given.get("check_hostname", has_authority and "ssl_verify_cert" not in flags)
    context.check_hostname = flags.get("ssl_verify_identity", checks_name)
    if not context.check_hostname and not flags.get("ssl_verify_cert", has_authority):
        context.verify_mode = ssl.CERT_NONE
    return {**rest, "ssl": context}


def configure(connection: Any, _record: object, *, has_query: bool) -> None:
    """Set up a driver's connection so that the server neither changes what is written nor cuts what is read."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT @@sql_mode LIMIT 1")
        modes = set(filter(None, (cursor.fetchone()[0] or "").split(",")))
        modes = (modes - _GARBLING_MODES if has_query else modes & _KEPT_MODES) | _NEEDED_MODES
        # Only MySQL runs the first comment, and only MariaDB the second.
        cursor.execute(
            f"""SET time_zone = '+00:00', net_write_timeout = 3600, sql_mode = '{",".join(sorted(modes))}',
            sql_select_limit = {2**64 - 1}, max_join_size = {2**64 - 1}, sql_big_selects = 1, sql_safe_updates = 0,
            group_concat_max_len = CAST(GREATEST(@@group_concat_max_len, @@max_allowed_packet) AS UNSIGNED),
            wait_timeout = CAST(GREATEST(@@wait_timeout, 28800) AS UNSIGNED), sql_quote_show_create = 1,
            sql_auto_is_null = 0 /*!50708 , max_execution_time = 0 */
            /*M!100300 , max_statement_time = 0, idle_transaction_timeout = 0, idle_readonly_transaction_timeout = 0 */
            """
        )
