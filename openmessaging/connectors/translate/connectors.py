"""Translates the connectors for files, S3, HTTP, other brokers and made-up data. Each gives part of a pipeline."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from typing import Any

from openmessaging.connectors.translate import databases
from openmessaging.connectors.translate.config import Config, Settings, given


def _topic(config: Config) -> str:
    return config.text("topic", "kafka.topic", "connect.topicname", "topic.name.pattern")


def _file_source(config: Config) -> Settings:
    path = config.text("file", "filename")
    source = {"type": "file", "path": path, "follow": True} if path else {"type": "stdin"}
    return given(source={**source, "format": "text"}, queue=_topic(config))


def _file_sink(config: Config) -> Settings:
    path = config.text("file", "filename")
    if path:
        config.notes.append(f"{path} becomes a directory with a file for each batch. For one file, use the stdout sink")
    return {"sink": given(type="file" if path else "stdout", path=path, format="text")}


def _s3_sink(config: Config) -> Settings:
    formats = {"jsonformat": "jsonl", "avroformat": "avro", "parquetformat": "parquet", "bytearrayformat": "text"}
    config.choice("storage.class", {"s3storage": None}, None)
    config.choice("partitioner.class", {"defaultpartitioner": None}, None)
    config.notes.append("S3 needs the package s3fs. Objects are written without the folder partition=N")
    config.notes.append("An object ends at the first limit of `batch`: count, bytes, or seconds by the worker's clock")
    folder = config.text("topics.dir") if config.has("topics.dir") else "topics"
    sink = given(
        type="file",
        path="s3://" + "/".join(filter(None, (config.required("s3.bucket.name"), folder, "{queue}"))),
        format=config.choice("format.class", formats, "jsonl"),
        compression=config.choice("s3.compression.type", {"none": None, "gzip": "gzip"}, None),
        storage_options=given(
            key=config.secret("aws.access.key.id"),
            secret=config.secret("aws.secret.access.key"),
            endpoint_url=config.raw("store.url") and config.url("store.url"),
            client_kwargs=given(region_name=config.text("s3.region")),
        ),
        batch=given(
            count=config.positive("flush.size"),
            seconds=config.seconds("rotate.schedule.interval.ms") or config.seconds("rotate.interval.ms"),
        ),
    )
    return {"sink": sink}


def _http(config: Config, header_key: str, separator: str) -> Settings:
    names = ("http.api.url", "http.url", "http.request.url", "url")
    url = config.url(*names)
    if "$${" in url:
        config.refuse(config.spelling(*names), "its placeholders are not filled in")
    headers = given(Authorization=config.secret("http.headers.authorization"))
    listed = config.text(header_key)
    for header in re.split(rf"{re.escape(separator)}\s*(?=[\w-]+\s*:)", listed) if listed else ():
        name, colon, value = (part.strip() for part in header.partition(":"))
        if not (colon and re.fullmatch(r"[\w-]+", name)):
            config.refuse(header_key, "only headers written as NAME:VALUE are translated")
            continue
        # Any other header may be a credential.
        harmless = name.lower() in ("accept", "content-type", "user-agent")
        headers[name] = value if harmless else config.variable(f"header.{name}", f"{name} in {header_key}")
    signs_in = config.choice("auth.type", {"none": False, "basic": True}, True)
    return given(
        type="http",
        url=url,
        headers=headers,
        username=config.text("connection.user", "http.auth.user") if signs_in else None,
        password=config.secret("connection.password", "http.auth.password") if signs_in else None,
        timeout=config.seconds("http.request.timeout.ms"),
    )


def _http_sink(config: Config) -> Settings:
    count = config.positive("batch.max.size") or 1
    is_json = config.choice("request.body.format", {"json": True, "string": False}, False)
    is_array = is_json and (config.flag("batch.json.as.array", True) or count > 1)
    if count > 1 and not is_array:
        config.refuse("batch.max.size", "text is sent one record at a time. For batches of JSON, set `format`")
    methods = {name.lower(): name for name in ("POST", "PUT", "PATCH")}
    sink = given(
        **_http(config, "headers", config.raw("header.separator") or "|"),
        method=config.choice(config.spelling("request.method", "method"), methods, None),
        format="array" if is_array else "single",
        batch={"count": count} if is_array else None,
    )
    return {"sink": sink}


def _http_source(config: Config) -> Settings:
    config.choice("http.request.method", {"get": None}, None)
    steps = config.raw("http.response.data.json.pointer", "http.response.list.pointer").split("/")
    names = [step.replace("~1", "/").replace("~0", "~") for step in steps if step]
    separator = config.raw("http.request.headers.separator") or ("," if config.has("http.request.url") else "|")
    source = given(
        **_http(config, "http.request.headers", separator),
        records=" | ".join(f"[{name}]" if name.isdecimal() else json.dumps(name) for name in names),
        interval=config.seconds("request.interval.ms", "http.timer.interval.millis") or 60,
    )
    config.notes.append("Every poll reads all records. Set the source's `incremental` to read only new ones")
    return given(source=source, queue=_topic(config))


def _mirror(config: Config) -> Settings:
    topics = config.items("topics")
    exact = [name for name in topics if re.fullmatch(r"[\w.-]+", name)]
    topic = exact[0] if exact else config.variable("topic", "the topic to copy")
    if others := [name for name in topics if name != topic]:
        config.refuse("topics", f"a pipeline copies one topic, by its exact name. Copy it for {', '.join(others)}")
    policies = {"defaultreplicationpolicy": True, "identityreplicationpolicy": False}
    prefix = (config.text("source.cluster.alias") or "source") + (config.text("replication.policy.separator") or ".")
    config.refuse("target.cluster.bootstrap.servers", "run the pipeline on the kafka:// URL of these servers")
    servers = re.sub(r"\w+://|\s", "", config.required("source.cluster.bootstrap.servers"))
    tls = config.choice("source.cluster.security.protocol", {"plaintext": None, "ssl": True}, None)
    source = given(type="queue", url=f"kafka://{servers}", queue=topic, attributes=given(TLS=tls))
    queue = prefix + topic if config.choice("replication.policy.class", policies, True) else topic
    return {"source": source, "queue": queue, "converter": "bytes"}


def _datagen(config: Config) -> Settings:
    config.refuse("quickstart", "describe the records in the source's `schema`, a JSON Schema")
    source = given(type="generate", count=config.positive("iterations"), seed=config.number("random.seed"))
    if (config.positive("tasks.max") or 1) > 1:
        config.notes.append("`count` and `rate` are for all tasks together, not for each")
    longest_ms = config.positive("max.interval") if config.has("max.interval") else 500
    if longest_ms:
        source["rate"] = 2000 / longest_ms  # the pause is random, so half of the longest on average
    if text := config.raw("schema.string"):
        try:
            source["schema"] = _generated(json.loads(text), config)
        except ValueError, LookupError, TypeError, AttributeError:
            config.refuse("schema.string", "only records, arrays, enums, unions and primitive types are translated")
    key = config.text("schema.keyfield") if "schema" in source else ""
    transforms = [{"type": "map", "part": "key", "expression": f"data.{json.dumps(key)}"}] if key else []
    return given(source=source, transforms=transforms, queue=_topic(config))


def _generated(avro: Any, config: Config) -> Settings:
    """The JSON Schema for an Avro schema with the hints of Confluent's generator."""
    if isinstance(avro, list):
        return {"anyOf": [_generated(branch, config) for branch in avro]}
    avro = {"type": avro} if isinstance(avro, str) else avro
    kind, hints = avro["type"], avro.get("arg.properties", {})
    if isinstance(options := hints.get("options", avro.get("symbols")), list):
        return {"enum": options}
    if hints.keys() - {"range"} or "logicalType" in avro:
        config.refuse("schema.string", "its logical types, and its hints other than options and range, are left out")
    if kind == "record":
        fields = {field["name"]: _generated(field["type"], config) for field in avro["fields"]}
        return {"type": "object", "properties": fields, "required": list(fields)}
    if kind == "array":
        return {"type": "array", "items": _generated(avro["items"], config)}
    numbers = {"int": "integer", "long": "integer", "float": "number", "double": "number"}
    bounds = hints.get("range", {})
    return given(
        type=kind if kind in ("string", "boolean", "null") else numbers[kind],
        minimum=bounds.get("min"),
        exclusiveMaximum=bounds.get("max"),
    )


CONNECTORS: dict[str, Callable[[Config], Settings]] = {
    "FileStreamSource": _file_source,
    "FileStreamSink": _file_sink,
    "FileSource": _file_source,
    "FileSink": _file_sink,
    "JdbcSource": databases.jdbc_source,
    "JdbcSink": databases.jdbc_sink,
    "Postgres": databases.postgres,
    "MySql": databases.mysql,
    "MariaDb": databases.mysql,
    "DebeziumPostgres": databases.postgres,
    "DebeziumMysql": databases.mysql,
    "S3Sink": _s3_sink,
    "HttpSource": _http_source,
    "HttpSink": _http_sink,
    "MirrorSource": _mirror,
    "Datagen": _datagen,
}
"""By the name of the class, without its package and without `Connector`."""
