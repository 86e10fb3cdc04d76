"""Translates what all connectors have in common: name, topics, tasks, converters and the handling of errors."""

from __future__ import annotations

import re
from dataclasses import dataclass

from openmessaging.connectors.lint import lint
from openmessaging.connectors.translate.config import Config, Settings, given, parse
from openmessaging.connectors.translate.connectors import CONNECTORS
from openmessaging.connectors.translate.transforms import transforms

_CONVERTERS = {"jsonconverter": "json", "stringconverter": "string", "bytearrayconverter": "bytes"}
_REGISTERED = {"avroconverter": "avro", "jsonschemaconverter": "json_schema", "protobufconverter": "protobuf"}
_REASONS = {
    r"key\.converter": "keys are written as text or plain JSON, and those of other producers are read as text",
    r"topics\.regex": "list the queues by name in `queue`",
    r"errors\.log\.": "errors are always logged",
    r"errors\.deadletterqueue\.context\.": "dead letters always have their context in properties",
    r"(schema|database)\.history\.": "no history of schemas is kept",
    r"column\.(include|exclude|mask|truncate|blacklist|whitelist)|fields\.whitelist|field\.(in|ex)clude": (
        "ALL columns are sent as they are. Add replace_field or mask_field"
    ),
    r"(producer|consumer|admin)\.": "clients are configured by the worker's URL and attributes",
    r"topic\.creation\.|.*replication\.factor": "create the queue beforehand to choose its settings",
    "": "it has no translation",
}


@dataclass(frozen=True)
class Translation:
    """A pipeline, and what its user must know about it."""

    pipeline: Settings
    not_carried: dict[str, str]
    """The keys that were left out, wholly or in part, each with the reason."""
    secrets: dict[str, str]
    """The environment variables to set, each with where its value comes from."""
    notes: list[str]
    """Differences in behaviour."""


def translate(text: str, name: str) -> Translation:
    """Translate a connector's JSON or properties. `name` is used if it has none.

    Raises ValueError if the text cannot be read, lacks a required key, or is for a connector without an equivalent.
    """
    config = Config(parse(text))
    java_class = config.raw("connector.class", "connector-class")
    if not java_class:
        raise ValueError("there is no connector.class. Give the configuration of a connector, not that of a worker")
    short = java_class.rpartition(".")[2].removesuffix("Connector")
    if short not in CONNECTORS:
        raise ValueError(
            f"{java_class} has no translation. These connectors have one: {', '.join(CONNECTORS)}. See "
            "`oms connect plugins`"
        )
    parts = CONNECTORS[short](config)
    if "sink" in parts:
        parts["queue"] = config.items("topics", "connect.topicnames", "queueNames", "connect.topicname")
        config.notes.append("The sink reads its queues from their start. To skip that, use `oms connect offsets`")
    if "${" in str(parts.get("queue") or "${") and "transforms" not in parts:
        parts["queue"] = None
        config.notes.append("The topic has no fixed name, so the queue is named like the pipeline. Set `queue`")
    captures_changes = parts.get("source", {}).get("type", "").endswith("_cdc")
    tasks = config.positive("tasks.max", "max.tasks", "max-task")
    pipeline = given(
        name=re.sub(r"[^A-Za-z0-9_]+", "-", config.raw("name") or name).strip("-_")[:64] or "pipeline",
        source=parts.get("source"),
        transforms=parts.get("transforms", []) + transforms(config, captures_changes=captures_changes),
        queue=parts.get("queue"),
        converter=_converter(config, parts.get("converter"), writes="source" in parts),
        sink=parts.get("sink"),
        errors=_errors(config),
        tasks=None if tasks == 1 else tasks,
    )
    config.notes += [f"Correct this before the first run: {fault}" for fault in lint(pipeline)]
    not_carried = {
        key: config.reasons.get(key) or next(reason for start, reason in _REASONS.items() if re.match(start, key))
        for key in config.values
        if key in config.reasons or key not in config.used
    }
    variables = {
        variable: origin for variable, origin in config.variables.items() if f"${{{variable}}}" in str(pipeline)
    }
    return Translation(pipeline, not_carried, variables, list(dict.fromkeys(config.notes)))


def _converter(config: Config, default: str | None, *, writes: bool) -> Settings | str | None:
    if not writes and config.values.get("key.converter", "").endswith("StringConverter"):
        config.raw("key.converter")
    own = config.under("value.converter")
    kind = config.choice(
        "value.converter", {"bytearrayconverter": "bytes"} if default else _CONVERTERS | _REGISTERED, default
    )
    if kind is None:
        config.notes.append("Messages are plain JSON. If the old worker's value.converter differs, set `converter`")
    if kind == "json" and own.flag("schemas.enable", True):
        return {"type": "json", "envelope": True}
    if writes and kind in (None, "json", "string"):
        config.notes.append("Rows are JSON with dates, times and decimals as text, not as numbers and Base64")
    if kind not in _REGISTERED.values():
        return kind
    if "." in (java_class := config.raw("value.converter")) and not java_class.startswith("io.confluent."):
        config.refuse("value.converter", "the registry needs Confluent's API, and this vendor's framing may differ")
    if not writes:
        return {"type": kind, **_registry(own)}
    if kind == "protobuf":
        config.notes.append("Protobuf is written with the subject's latest definition. None is derived from records")
    registers = own.flag("auto.register.schemas", True)
    latest = own.flag("use.latest.version")
    if not registers and not latest:
        # A derived definition has other names than Kafka Connect's, so it would not be found among those registered.
        own.refuse("auto.register.schemas", "the subject's latest version is written, not the one that matches")
    elif not latest and kind == "avro":
        config.notes.append("Avro records get other names. For a subject that exists, set `schema: latest`")
    return given(type=kind, **_registry(own), framing="confluent", schema="latest" if latest or not registers else None)


def _registry(config: Config) -> Settings:
    url = config.text("schema.registry.url") or config.variable("registry.url", "the schema registry's URL")
    credentials = "@" in url
    url, *others = re.sub(r"(?<=://).*?@(?=[^@,]*(?:,|$))", "", url).split(",")
    if others:
        config.refuse("schema.registry.url", "only the first URL is used")
    if "://" not in url or not (
        credentials or config.raw("basic.auth.user.info", "schema.registry.basic.auth.user.info")
    ):
        return {"registry": url}
    config.choice("basic.auth.credentials.source", {"user_info": None, "url": None}, None)
    user, password = (
        config.variable(f"registry.{part}", f"the schema registry's {part}") for part in ("user", "password")
    )
    return {"registry": url.replace("://", f"://{user}@", 1), "attributes": {"ACCOUNT_KEY": password}}


def _errors(config: Config) -> Settings:
    # Kafka Connect retries only retriable errors, as every pipeline does. `retries` would repeat bad records too.
    if config.positive("errors.retry.timeout"):
        config.refuse("errors.retry.timeout", "the pipeline waits indefinitely for a system that is down")
    return given(
        tolerance=config.choice("errors.tolerance", {"none": None, "all": "all"}, None),
        dead_letter_queue=config.text("errors.deadletterqueue.topic.name"),
    )
