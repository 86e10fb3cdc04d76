"""Writes the tables of docs/reference/ and the guides' lines "Works on". With --check: fails if one is out of date."""

import inspect
import json
import re
import sys
import textwrap
from collections.abc import Callable, Iterator
from functools import cache, partial
from pathlib import Path
from typing import Any, Literal, get_args, get_origin, get_type_hints

import cli_help
import http_tables
import msgspec
from clusters import clusters_table
from connector_tables import connector_sections
from docstrings import attribute_docs
from limits import LIMITS
from markdown_tables import row
from systems import incidents_table, systems_table, works_on
from task_features import tasks_table

from openmessaging import cli
from openmessaging.broker.store import StoreOptions
from openmessaging.connectors import plugins
from openmessaging.connectors.pipeline.cases import Case
from openmessaging.model import errors
from openmessaging.model.driver.settings import QueueConfig
from openmessaging.model.headers import FIELDS, INT_MAX, LONG_MAX, LONG_MIN
from openmessaging.model.spi import Backoff, GroupConfig
from openmessaging.runtime.drivers import BUILT_IN, resolve
from openmessaging.server.config import Config
from openmessaging.server.http.openapi.document import document_text

PAGES = Path(__file__).parent.parent / "docs" / "reference"
GUIDES = PAGES.parent / "how-to"
SPECIFICATION = Path(__file__).parent.parent / "spec" / "openapi.json"
SAMPLE = Path(__file__).parent.parent / "deploy" / "oms.toml"
MARKED = re.compile(r"(<!-- written by scripts/reference\.py: (\w+) -->\n).*?(<!-- end -->)", re.DOTALL)
WORKS_ON = re.compile(r"^(\*\*Works on:\*\* <!-- features:([\w -]*?) ?-->).*", re.MULTILINE)


def error_table() -> Iterator[str]:
    """A row per code."""
    yield "| code | name in `Code` | class | usual kind | retryable | indefinite |"
    yield "|---|---|---|---|---|---|"
    for code in errors.Code:
        error = errors.error(code, "")
        marks = ("yes" if flag else "" for flag in (error.retryable, error.indefinite))
        yield f"| {code} | `{code.name}` | `{type(error).__name__}` | `{error.kind}` | {' | '.join(marks)} |"


def kind_table() -> Iterator[str]:
    """A row per kind of error."""
    yield "| kind | meaning |"
    yield "|---|---|"
    meanings = attribute_docs(errors.ErrorKind)
    for kind in errors.ErrorKind:
        yield f"| `{kind}` | {meanings[kind.name]} |"


def number(value: int) -> str:
    """A bound as people read it."""
    return {INT_MAX: "2^31 - 1", LONG_MAX: "2^63 - 1", LONG_MIN: "-2^63"}.get(value, str(value))


def header_table() -> Iterator[str]:
    """A row per header field."""
    yield "| standard | Python | part | type | range | default | set by |"
    yield "|---|---|---|---|---|---|---|"
    for field in FIELDS.values():
        limits = "" if field.kind == "String" else f"{number(field.low)} to {number(field.high)}"
        default = "" if field.default is None else field.default
        setter = "provider" if field.provider else "sender"
        yield (
            f"| `{field.name}` | `{field.attribute}` | {field.part} | {field.kind} | {limits} | {default} | {setter} |"
        )


def settings(struct: type[msgspec.Struct]) -> Iterator[str]:
    """A row per field of a structure of settings."""
    texts = attribute_docs(struct)
    for field in msgspec.structs.fields(struct):
        if not isinstance(field.default, msgspec.Struct):
            default = f"{field.default:,}" if type(field.default) is int else field.default
            default = "empty" if default in ("", msgspec.NODEFAULT) else default
            chosen = (
                f" One of {', '.join(map(str, get_args(field.type)))}." if get_origin(field.type) is Literal else ""
            )
            yield f"| `{field.name}` | {default} | {texts.get(field.name, '')}{chosen} |"


SYSTEMS = {
    "embedded": "a store in a directory, relative to the working directory unless it begins with `/`; `~` is the home",
    "memory": "a store in the memory of this process; the same name is the same store",
    "oms": "[`oms serve`](../how-to/serve.md)",
    "http": "[`oms serve` over HTTP](../how-to/firewall.md)",
    "https": "the same with TLS",
    "kafka": "[Apache Kafka](../how-to/kafka.md)",
    "rocketmq": "[RocketMQ 5](../how-to/rocketmq.md)",
    "pulsar": "[Apache Pulsar](../how-to/pulsar.md)",
    "rabbitmq": "[RabbitMQ](../how-to/rabbitmq.md)",
    "nats": "[NATS JetStream](../how-to/nats.md)",
    "redis": "[Redis Streams](../how-to/redis.md)",
    "postgresql": "[PostgreSQL](../how-to/postgresql.md)",
    "postgres": "the same",
    "django": "[a PostgreSQL database of Django](../how-to/django-database.md)",
    "sqs": "[Amazon SQS](../how-to/sqs.md)",
    "mqtt": "[MQTT 5](../how-to/mqtt.md)",
    "amqp": "[ActiveMQ Artemis, over AMQP 1.0](../how-to/amqp.md)",
}
"""The system behind each driver that this package installs."""


def url_table() -> Iterator[str]:
    """A row per driver."""
    assert BUILT_IN.keys() == SYSTEMS.keys(), "SYSTEMS names each driver of pyproject.toml"
    yield "| short form | standard form | system | default port |"
    yield "|---|---|---|---|"
    short_forms = {"embedded": "PATH", "memory": "memory://NAME", "django": "django://ALIAS"}
    for driver, system in SYSTEMS.items():
        place = {"embedded": "//PATH", "memory": "NAME", "django": "//ALIAS"}.get(driver, "//HOST/REGION")
        port = resolve(f"{driver}://host").addresses[0][1] if place.endswith("REGION") else ""
        short = short_forms.get(driver, f"{driver}://HOST")
        yield f"| `{short}` | `oms:{driver}:{place}` | {system} | {port} |"


def store_table() -> Iterator[str]:
    """A row per option of a connection to an embedded store."""
    yield "| option | default | meaning |"
    yield "|---|---|---|"
    yield from settings(StoreOptions)


def queue_table() -> Iterator[str]:
    """A row per setting of a queue."""
    yield "| setting | default | meaning |"
    yield "|---|---|---|"
    yield from settings(QueueConfig)


def group_table() -> Iterator[str]:
    """A row per setting of a group."""
    yield "| setting | default | meaning |"
    yield "|---|---|---|"
    yield from settings(GroupConfig)
    yield ""
    yield "The setting `retry` is a [`Backoff`](python/consumers.md), which has these fields:"
    yield ""
    yield "| setting | default | meaning |"
    yield "|---|---|---|"
    yield from settings(Backoff)


def server_tables() -> Iterator[str]:
    """A table per section of a server's configuration."""
    for section, kind in get_type_hints(Config).items():
        yield f"### [{section}]"
        yield f"{(inspect.getdoc(kind) or '').partition('Attributes:')[0].strip()}"
        rows = list(settings(kind))
        if issubclass(kind, StoreOptions):
            yield "It also takes all [options of an embedded store](#connection)."
            rows = [row for row in rows if row not in settings(StoreOptions)]
        yield ""
        yield "| option | default | meaning |"
        yield "|---|---|---|"
        yield from rows
        yield ""


def toml(value: Any) -> str:
    """A value as TOML writes it: numbers, texts, and lists and tables of them."""
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(toml, value))}]"
    if isinstance(value, dict):
        return f"{{{', '.join(f'{name} = {toml(each)}' for name, each in value.items())}}}"
    return repr(value) if isinstance(value, float) else json.dumps(value)


def sample() -> Iterator[str]:
    """A configuration file with every option of a server, each with its default, commented out."""
    yield "# Every option of oms serve, with its default; written by scripts/reference.py. Uncomment what you change,"
    yield "# and check it with: oms serve --check --config FILE"
    for section, kind in get_type_hints(Config).items():
        texts = attribute_docs(kind)
        yield ""
        yield from (
            f"# {line}" for line in (inspect.getdoc(kind) or "").partition("Attributes:")[0].strip().split("\n")
        )
        yield f"[{section}]"
        for field in msgspec.structs.fields(kind):
            yield from (f"# {line}" for line in textwrap.wrap(texts.get(field.name, ""), 116))
            default = field.default_factory() if field.default is msgspec.NODEFAULT else field.default
            shown = toml(default)
            yield f"#{field.name} = {shown}"


def limits_tables() -> Iterator[str]:
    """A table per kind of limit."""
    for title, limits in LIMITS.items():
        yield f"## {title}\n"
        yield "| what | at most | setting | beyond the limit |"
        yield "|---|---|---|---|"
        for each in limits:
            value = size(each.value) if each.bytes else f"{each.value:,}"
            beyond = f"`{each.beyond.name}`" if isinstance(each.beyond, errors.Code) else each.beyond
            yield row(each.what, value, each.setting or "none", beyond)
        yield ""


def case_table() -> Iterator[str]:
    """A row per key of a pipeline's test case."""
    yield "| key | meaning |"
    yield "|---|---|"
    for key, meaning in attribute_docs(Case).items():
        yield f"| `{key}` | {meaning} |"


def size(count: int) -> str:
    """Bytes as people read them."""
    for unit, name in ((1 << 20, "MiB"), (1 << 10, "KiB")):
        if count >= unit and not count % unit:
            return f"{count // unit} {name}"
    return f"{count:,} bytes"


@cache
def openapi_text() -> str:
    """The OpenAPI document of today's server."""
    return document_text()


def http_page(name: str) -> Iterator[str]:
    """The operations and objects of one page of the HTTP API."""
    return http_tables.HttpPage(json.loads(openapi_text()), name).lines()


TABLES: dict[str, Callable[[], Iterator[str]]] = {
    "errors": error_table,
    "kinds": kind_table,
    "headers": header_table,
    "limits": limits_tables,
    "urls": url_table,
    "store": store_table,
    "queue": queue_table,
    "group": group_table,
    "server": server_tables,
    "cli": partial(cli_help.overview, cli.main),
    **{f"cli_{page}": partial(cli_help.page, cli.main, page) for page in cli_help.PAGES},
    "cases": case_table,
    **{f"{kind}s": partial(connector_sections, kind) for kind in plugins.KINDS},
    "systems": systems_table,
    "tasks": tasks_table,
    "incidents": incidents_table,
    "clusters": clusters_table,
    **{f"http_{page}": partial(http_page, page) for page in http_tables.PAGES},
}


def written(text: str) -> str:
    """A page with its tables and its lines "Works on" regenerated."""
    text = WORKS_ON.sub(lambda match: f"{match[1]} {works_on(match[2].split())}", text)
    return MARKED.sub(lambda match: match[1] + "\n".join(TABLES[match[2]]()) + "\n" + match[3], text)


def run(check: bool) -> int:
    """Write or check every page; the exit code."""
    wanted = {page: written(page.read_text()) for page in sorted([*PAGES.rglob("*.md"), *GUIDES.glob("*.md")])}
    wanted[SAMPLE] = "\n".join(sample()) + "\n"
    stale = [page for page, text in wanted.items() if not page.exists() or page.read_text() != text]
    for page in stale:
        print(f"{page.name} {'is out of date: run python scripts/reference.py' if check else 'written'}")
        if not check:
            page.write_text(wanted[page])
    described = openapi_text()
    if not SPECIFICATION.exists() or SPECIFICATION.read_text() != described:
        stale.append(SPECIFICATION)
        print(f"openapi.json {'is out of date: run python scripts/reference.py' if check else 'written'}")
        if not check:
            SPECIFICATION.write_text(described)
    return 1 if check and stale else 0


if __name__ == "__main__":
    sys.exit(run("--check" in sys.argv[1:]))
