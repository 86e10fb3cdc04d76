"""Options shared by commands, and connecting with them."""

from __future__ import annotations

import os
import re
import shlex
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, redirect_stdout
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from openmessaging import blocking as oms
from openmessaging.model.access_point import UPGRADE_AT, UpgradeTime
from openmessaging.model.arguments.url_options import merged
from openmessaging.model.errors import Code, error
from openmessaging.runtime.drivers import resolve
from openmessaging.runtime.environment import attributes_in, emulated_in
from openmessaging.runtime.positions import no_position
from openmessaging.runtime.requirements import allow_schedules
from openmessaging.system.clock import timestamp_of

if TYPE_CHECKING:
    from openmessaging.app.application import App

_BARE = re.compile(r"\s*([\w.-]+)\s*=\s*(?!(?:true|false|null)\s*$)([^\W\d][\w-]*)\s*", re.IGNORECASE)

json_option = click.option("--json", "as_json", is_flag=True, help="Print JSON.")
NO_STORE = "there is no store in"
"""How the error for a directory without a store begins."""

url_option = click.option(
    "--url", envvar="OMS_URL", metavar="URL", help="A directory, or a URL such as kafka://HOST.  [env: OMS_URL]"
)
app_url_option = click.option(
    "--url", metavar="URL", help="Use this system instead of the app's own, with OMS_ACCOUNT_KEY and OMS_ATTRIBUTES."
)
yes_option = click.option("--yes", is_flag=True, help="Do not ask.")


def store_options[Function: Callable[..., Any]](function: Function) -> Function:
    """`--url` and `--json`."""
    return url_option(json_option(function))


def default_url() -> str:
    """The URL of this user's default store."""
    return f"oms:embedded://{user_data() / 'store'}"


def user_data() -> Path:
    """The directory for this user's data.

    Raises OMSRuntimeException (`Code.CANNOT_BUILD_AN_ACCESS_POINT`) for a user without a home.
    """
    from platformdirs import user_data_dir

    try:
        return Path(user_data_dir("openmessaging", appauthor=False))
    except RuntimeError as cause:
        step = "Give a directory as --url, or set HOME"
        raise error(Code.CANNOT_BUILD_AN_ACCESS_POINT, "this user has no home directory", next_step=step) from cause


@contextmanager
def connected(url: str | None, *, create: bool = False, schedules: bool = False) -> Iterator[oms.AccessPoint]:
    """Open an access point.

    Args:
        url: a directory or URL; None for this user's default store.
        create: whether to create the store, and queues on first use. If another process has the store open, its options
            decide about queues. Without it, PostgreSQL's schema stays as it is until the first write.
        schedules: whether to see the schedules that apps keep without `emulate=`.

    Credentials come from the environment (OMS_ACCOUNT_KEY, OMS_TLS and so on; see
    `openmessaging.transport.credentials`). OMS_ATTRIBUTES holds any attributes as a JSON object, and OMS_EMULATE the
    features to emulate, separated by commas.

    Raises OMSRuntimeException (`Code.CANNOT_BUILD_AN_ACCESS_POINT`) if the store does not exist, and the errors of
    `connect`.
    """
    where, attributes, emulate = connection(url, create)
    access_point = oms.connect(where, attributes, emulate=emulate)
    with allow_schedules(access_point) if schedules else access_point as opened:
        yield opened


def connection(url: str | None, create: bool) -> tuple[str, dict[str, Any], list[str]]:
    """The URL, attributes and emulated features for `connect`; see `connected`."""
    if url is not None and not url.strip():
        step = "Check the shell variable it comes from. Without --url, OMS_URL or this user's default store is used"
        raise error(Code.ACCESS_POINT_URL_ILLEGAL, "--url is empty", next_step=step, field="url")
    where = url or default_url()
    access_point = resolve(where, attributes_in(os.environ))
    if (
        not create
        and access_point.driver == "embedded"
        and not os.path.isdir(os.path.join(access_point.path or "", "log"))
    ):
        step = "Give another --url or OMS_URL; `oms send` and `oms queue create` make a new store"
        raise error(Code.CANNOT_BUILD_AN_ACCESS_POINT, f"{NO_STORE} {access_point.path}", next_step=step)
    options: dict[str, Any] = {"auto_create": create}
    if access_point.driver == "embedded":
        from openmessaging.drivers.embedded.factory import IF_OWNER

        options = {IF_OWNER: options}
    elif not create:
        options[UPGRADE_AT] = UpgradeTime.FIRST_WRITE
    return where, {**options, **attributes_in(os.environ)}, emulated_in(os.environ)


def load_app(target: str, url: str | None, upgrade_at: UpgradeTime = UpgradeTime.FIRST_WRITE) -> App:
    """Import an app, and move it to `url` with the credentials and emulations of the environment. Raises as `load`."""
    from openmessaging.app.loader import load

    app = load(target)
    if url is not None:
        app.url = ""  # drops the password of its own URL
        app.attributes = merged(app.attributes or {}, attributes_in(os.environ))
        resolve(url, app.attributes)
        app.url = url
        own = app.emulate.replace(",", " ").split() if isinstance(app.emulate, str) else app.emulate
        app.emulate = [*own, *emulated_in(os.environ)]

    if upgrade_at == UpgradeTime.FIRST_WRITE:
        app.attributes = {**(app.attributes or {}), UPGRADE_AT: upgrade_at}
    return app


def confirm(question: str, yes: bool) -> None:
    """Ask on standard error, unless `yes`. Raises click.ClickException when the answer is no, or nobody can answer."""
    if yes:
        return
    try:
        with redirect_stdout(sys.stderr):  # older click writes the prompt's last space to standard output
            if click.confirm(question, err=True):
                return
    except click.Abort:
        click.echo(err=True)
    raise click.ClickException("not confirmed, nothing was changed; --yes skips the question")


def duration(text: str) -> float:
    """Parse a duration into seconds: a plain number, or numbers with units such as 500ms, 90s, 10m, 1h30m, 2d."""
    if _NUMBER.fullmatch(text):
        return float(text)
    parts = _PART.findall(text)
    if not parts or "".join(number + unit for number, unit in parts) != text:
        raise click.BadParameter(f"{text!r} is not a duration; write it as 90s, 10m, 1h30m or 2d.")
    return sum(float(number) * _SECONDS[unit] for number, unit in parts)


def byte_count(text: str) -> int | None:
    """Parse a number of bytes, which may have a unit as in 500MB or 2GiB. Returns None for other text."""
    found = _SIZE.fullmatch(text.lower())
    if found is None:
        return None

    number, prefix, is_binary = found.groups()
    power = " kmgt".index(prefix or " ")
    return int(float(number) * (1024 if is_binary else 1000) ** power)


def moment(text: str) -> datetime:
    """Parse an ISO 8601 time, in the local zone unless it has an offset."""
    try:
        return _time(text)
    except ValueError:
        raise click.BadParameter(f"{text!r} is not a time; write it as 2026-03-01T08:30.") from None


def warn_if_past(deliver_at: datetime | None) -> None:
    """Warn if the delivery time is in the past."""
    if deliver_at is not None and timestamp_of(deliver_at) < time.time():
        click.echo(f"oms: {deliver_at.isoformat(' ')} is past: delivered at once", err=True)


def warn_if_for_root_alone(path: str) -> None:
    """Tell an operator that root has kept what it wrote, since nothing there showed a server's user."""
    from openmessaging.system.ownership import is_for_root_alone

    if ("SUDO_USER" in os.environ or sys.stderr.isatty()) and is_for_root_alone(path):
        step = f"A server that runs as another user needs: chown -R USER {shlex.quote(path)}"
        click.echo(f"oms: only root can use {path}. {step}", err=True)


def _time(text: str) -> datetime:
    """Parse a time whose date has hyphens or slashes. Raises ValueError."""
    return datetime.fromisoformat(_SLASHES.sub(r"\1-\2-\3", text))


_SLASHES = re.compile(r"^(\d{4})/(\d\d)/(\d\d)", re.ASCII)
_POSITION = re.compile(r"earliest|latest|(offset|ts):\d+|(last-)?key:.*", re.ASCII | re.DOTALL)
_NUMBER = re.compile(r"\d+(?:\.\d+)?", re.ASCII)
_PART = re.compile(r"(\d+(?:\.\d+)?)(ms|s|m|h|d)", re.ASCII)
_SIZE = re.compile(r"(\d{1,15}(?:\.\d+)?) ?(?:([kmgt])(i?))?b?", re.ASCII)
_SECONDS = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3_600.0, "d": 86_400.0}


def position(text: str) -> str | datetime:
    """Parse a position or a time (local unless it has an offset).

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`) otherwise.
    """
    try:
        return _time(text)
    except ValueError:
        if not _POSITION.fullmatch(text):
            raise no_position(text) from None
        return text


def address(_: click.Context, __: click.Parameter, text: str | None) -> tuple[str, int] | None:
    """HOST:PORT or PORT."""
    if text is None:
        return None
    host, _mark, port = text.rpartition(":")
    if not port.isdigit() or int(port) > 65535:
        raise click.BadParameter("write PORT or HOST:PORT")
    return host.strip("[]") or "127.0.0.1", int(port)


def quoted(_: click.Context, __: click.Parameter, condition: str | None) -> str | None:
    """Check an SQL condition for missing quotes.

    `color = red` would compare two properties; nearly always the quotes were forgotten or removed by the shell. Raises
    click.BadParameter for it.
    """
    bare = _BARE.fullmatch(condition or "")
    if bare is not None:
        raise click.BadParameter(
            f"{bare[2]} would be read as a property name. For a string, write \"{bare[1]} = '{bare[2]}'\""
        )
    return condition


def as_property(text: str) -> tuple[str, str]:
    """Split the argument of `--property` into name and value. Raises UsageError."""
    name, equals, value = text.partition("=")
    if not equals or not name:
        raise click.UsageError(f"--property {text!r} is not NAME=VALUE.")
    return name, value
