"""`oms status`."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import click

from openmessaging.cli.output import escape_controls, print_fields, print_json, print_table
from openmessaging.model.errors import Code
from openmessaging.transport.credentials import bearer

if TYPE_CHECKING:
    import ssl

Values = Mapping[tuple[str, ...], float]
"""Metrics by name and the values of the labels."""
_SAMPLE = re.compile(r"^(\w+)(?:\{(.*)\})? (\S+)$", re.MULTILINE)
_LABEL = re.compile(r'\w+="((?:[^"\\]|\\.)*)"')
_TIMEOUT = 5.0


@click.command("status")
@click.argument("url", required=False)
@click.option(
    "--key", envvar="OMS_KEY", metavar="TOKEN", help="A token with the grant `look *`.  [env: OMS_ACCOUNT_KEY, OMS_KEY]"
)
@click.option(
    "--seconds",
    type=click.FloatRange(0.1, 3600),
    default=1.0,
    show_default=True,
    help="Time over which rates are measured.",
)
@click.option("--ready", is_flag=True, help="Only check that the server is ready, for health checks: exit code 0 or 1.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def command(url: str | None, key: str | None, seconds: float, ready: bool, as_json: bool) -> int:
    """Show a server's message rates, lagging groups, connections and storage.

    URL is the server's HTTP address, such as http://127.0.0.1:8080. Default: the port of OMS_SERVE_HTTP_LISTEN on this
    machine. For https, OMS_TLS_AUTHORITY, OMS_TLS_CERTIFICATE and OMS_TLS_KEY apply as for other commands.
    """
    import json
    import time

    server = _Server(url or _local_address(os.environ), os.environ)
    health = json.loads(server.get("/readyz"))
    if ready:
        if not health["ready"]:
            click.echo("; ".join(health["reasons"]), err=True)
        return 0 if health["ready"] else 1
    authorization = server.authorization(key)
    first, started = parse(server.get("/metrics", authorization)), time.monotonic()
    time.sleep(seconds)
    second = parse(server.get("/metrics", authorization))
    found = overview(health, first, second, time.monotonic() - started)
    if as_json:
        print_json(found)
        return 0
    print_fields({"server": server.url, **found["server"]})
    print()
    print_table(("queue", "messages", "delayed", "in/s"), [list(row.values()) for row in found["queues"]])
    print()
    columns = ("queue", "group", "behind", "in flight", "oldest s", "out/s", "acks/s", "dead")
    print_table(columns, [list(row.values())[: len(columns)] for row in found["groups"]])
    for row in found["groups"]:
        if row["paused"]:
            print(escape_controls(f"group {row['group']} of {row['queue']} is paused"))
    return 0


def parse(text: str) -> Values:
    """Metrics of a server."""
    return {
        (name, *_LABEL.findall(labels)): float(value)
        for name, labels, value in _SAMPLE.findall(text)
        if not name.startswith("#")
    }


def overview(health: dict[str, Any], first: Values, second: Values, seconds: float) -> dict[str, Any]:
    """Compute an overview from two readings of the metrics and the seconds between them."""

    def now(name: str, *labels: str) -> float:
        return second.get((name, *labels), 0.0)

    def rate(name: str, *labels: str) -> float:
        return max(now(name, *labels) - first.get((name, *labels), 0.0), 0.0) / seconds

    syncs = rate("oms_sync_seconds_count")
    protocols = [labels[1] for labels in second if labels[0] == "oms_connections"]
    protocols.sort(key=lambda name: name != "native")
    server = {
        "ready": "yes" if health["ready"] else "; ".join(health["reasons"]),
        "connections": ", ".join(f"{int(second['oms_connections', name])} {name}" for name in protocols),
        "memory": f"{now('process_resident_memory_bytes') / (1 << 20):,.0f} MiB",
        "log": f"{now('oms_store_bytes') / (1 << 20):,.1f} MiB in {now('oms_store_segments'):.0f} files, "
        f"{rate('oms_store_written_bytes_total') / (1 << 20):,.2f} MiB/s",
        "syncs": f"{syncs:,.0f}/s, {1000 * rate('oms_sync_seconds_sum') / syncs if syncs else 0:.2f} ms each",
        "errors": int(sum(value for labels, value in second.items() if labels[0] == "oms_errors_total")),
    }
    if now("oms_maintenance_stuck"):
        server["maintenance"] = "stuck, so disk space may not be freed. The server's log says why"

    queues = [
        {
            "queue": labels[1],
            "messages": int(value),
            "delayed": int(now("oms_queue_delayed_messages", labels[1])),
            "stored_per_second": round(rate("oms_queue_stored_messages_total", labels[1]), 1),
        }
        for labels, value in second.items()
        if labels[0] == "oms_queue_messages"
    ]
    groups = [
        {
            "queue": of[0],
            "group": of[1],
            "lag": int(value),
            "in_flight": int(now("oms_group_in_flight_messages", *of)),
            "oldest_seconds": round(now("oms_group_oldest_message_age_seconds", *of), 1),
            "received_per_second": round(rate("oms_group_received_messages_total", *of), 1),
            "acknowledged_per_second": round(rate("oms_group_acknowledged_messages_total", *of), 1),
            "dead_letters": int(now("oms_group_dead_letters_total", *of)),
            "paused": bool(now("oms_group_paused", *of)),
        }
        for (name, *of), value in second.items()
        if name == "oms_group_lag_messages"
    ]
    groups.sort(key=lambda row: -int(row["lag"]))  # type: ignore[call-overload]
    return {"server": server, "queues": queues, "groups": groups}


def _local_address(environment: Mapping[str, str]) -> str:
    """The local server's HTTP address, from the environment. Raises click.UsageError if it is not set."""
    port = environment.get("OMS_SERVE_HTTP_LISTEN", "").rpartition(":")[2]
    if not port.isdecimal():
        raise click.UsageError("give the URL of a server, such as http://127.0.0.1:8080")
    return f"http{'s' if environment.get('OMS_SERVE_TLS_CERTIFICATE') else ''}://127.0.0.1:{port}"


class _Server:
    """A server's HTTP, with the credentials and the TLS of the environment. Raises click.UsageError for a bad URL."""

    def __init__(self, url: str, environment: Mapping[str, str]) -> None:
        from urllib.parse import unquote, urlsplit

        from openmessaging.transport.credentials import ATTRIBUTES

        if not url.startswith(("http://", "https://")):
            raise click.UsageError(f"{url!r} is not a server's address; write it as http://127.0.0.1:8080")
        parts = urlsplit(url.rstrip("/"))
        self.url = parts._replace(netloc=parts.netloc.rpartition("@")[2]).geturl()
        self._host, self._account, self._secure = parts.hostname or "", unquote(parts.username or ""), url[4] == "s"
        self._attributes = {name: value for name in ATTRIBUTES if (value := environment.get(f"OMS_{name}"))}

    def authorization(self, key: str | None) -> str:
        """The header for a key, by default the account's.

        Raises OMSRuntimeException (`Code.BAD_PARAMETER`) if that could be read.
        """
        import base64

        from openmessaging.transport.credentials import check_cleartext

        if not key:
            check_cleartext([self._host], self._secure, self._attributes, strict=True)
            key = self._attributes.get("ACCOUNT_KEY")
        if key and self._account:
            return f"Basic {base64.b64encode(f'{self._account}:{key}'.encode()).decode()}"
        return bearer(key or "")

    def get(self, path: str, authorization: str = "") -> str:
        """Fetch a path.

        Raises OMSRuntimeException: the server's error, or `Code.CANNOT_BUILD_AN_ACCESS_POINT` if it cannot be reached.
        """
        import json
        from http.client import HTTPException

        from openmessaging.model.errors import error
        from openmessaging.transport.failures import next_step
        from openmessaging.transport.http import HttpClient, RequestFailed

        url, client = self.url + path, HttpClient(_TIMEOUT, self._tls(bool(authorization)))
        try:
            status, body, _ = client.request("GET", url, authorization=authorization)
        except RequestFailed as cause:
            step = "Check that the server is running"
            if isinstance(cause.reason, ConnectionResetError | BrokenPipeError | HTTPException):
                step = "Check that this is its HTTP port, and whether it requires https or a client certificate"
            raise error(
                Code.CANNOT_BUILD_AN_ACCESS_POINT, f"{url}: {cause}", next_step=next_step(cause, step)
            ) from cause
        text = body.decode(errors="replace")
        if status < 300 or (status == 503 and path == "/readyz" and text.startswith("{")):
            return text
        try:
            problem = json.loads(text)
            failure = error(problem["code"], problem["detail"], next_step=problem.get("nextStep", ""))
        except ValueError, KeyError, TypeError:
            failure = error(
                Code.CANNOT_BUILD_AN_ACCESS_POINT,
                f"{url} answers {status}",
                next_step="Check that this is the address of `oms serve`",
            )
        raise failure

    def _tls(self, with_secret: bool) -> ssl.SSLContext | None:
        import ssl

        from openmessaging.transport.credentials import tls_of

        context = tls_of(self._attributes, always=True) if self._secure else None
        if context is not None and self._host == "127.0.0.1" and not with_secret:
            # A local health check: no certificate names loopback, and nothing can be given away.
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
        return context
