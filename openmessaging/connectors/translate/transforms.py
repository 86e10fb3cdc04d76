"""Translates transforms and their predicates."""

from __future__ import annotations

import json
import re
from collections.abc import Callable

from openmessaging.connectors import plugins, secrets
from openmessaging.connectors.translate import java
from openmessaging.connectors.translate.config import Config, Settings, given
from openmessaging.connectors.validation import InvalidPipeline

_PACKAGES = ("", "org.apache.kafka.connect.transforms", "org.apache.rocketmq.connect.transforms")
"""Other vendors use the same names for other things: the Filter of Confluent or Debezium has its own condition."""
_WITHOUT_DATA = ("DropHeaders", "Filter", "InsertHeader", "RegexRouter", "TimestampRouter")


def literal(text: str) -> str:
    """Text as a literal of JMESPath."""
    return f"'{text}'" if "'" not in text and "\\" not in text else "`" + json.dumps(text).replace("`", r"\u0060") + "`"


def transforms(config: Config, *, captures_changes: bool) -> list[Settings]:
    """The steps for all transforms. One that cannot be translated is left out, and its keys are named."""
    steps, in_envelope = [], captures_changes
    for scope in (config.under("kafka"), config):  # RocketMQ Connect runs Kafka's transforms before its own
        scope.raw("predicates")
        for alias in scope.items("transforms"):
            own = scope.under(f"transforms.{alias}")
            java_class = own.required("type", "class")
            package, _, name = java_class.rpartition(".")
            name, _, variant = name.partition("$")
            if name in ("ExtractNewRecordState", "UnwrapFromEnvelope") and captures_changes:
                config.notes.append(f"{name} may have dropped deletes. To do so, filter by operation == 'delete'")
                in_envelope = False
                continue
            with own.all_or_nothing():
                if package not in _PACKAGES or name not in (*_TRANSFORMS, "Filter", "PatternFilter"):
                    raise ValueError(f"the transform {java_class} is left out. Write it as a function")
                if in_envelope and variant != "Key" and name not in _WITHOUT_DATA:
                    raise ValueError(f"{name} works on Debezium's envelope, and is left out. Write it for the row")
                steps.append(_step(name, "key" if variant == "Key" else "data", own, _condition(scope, own)))
    return steps


def _step(name: str, part: str, config: Config, when: str) -> Settings:
    config.raw("field.syntax.version")  # paths of both versions are understood
    if name == "Filter":
        if not when:
            raise ValueError("a Filter without a predicate would drop every record, and is left out")
        return {"type": "filter", "drop": when}
    if name == "PatternFilter":
        pattern = literal(java.pattern(config.required("pattern")))
        tested = [f"{part}.{json.dumps(field)}" for field in config.items("fields")]
        if not tested:
            raise ValueError("a PatternFilter without fields drops nothing, and is left out")
        drop = " || ".join(f"(type({each}) == 'string' && matches({each}, {pattern}))" for each in tested)
        return given(type="filter", drop=drop, when=when)
    kind, read = _TRANSFORMS[name]
    settings = read(config) | ({"part": part} if part == "key" or name == "SetNull" else {})
    if not secrets.has_reference(settings):
        try:
            plugins.find("transform", kind).bind(settings)
        except InvalidPipeline as invalid:
            raise ValueError(f"{kind} is left out: {invalid.faults[0].message}") from None
    return {"type": kind, **settings, **given(when=when)}


def _condition(config: Config, transform: Config) -> str:
    if not (alias := transform.raw("predicate")):
        return ""
    predicate = config.under(f"predicates.{alias}")
    match predicate.required("type").rpartition(".")[2]:
        case "TopicNameMatches":
            condition = f"matches(queue, {literal(java.pattern(predicate.required('pattern')))})"
        case "HasHeaderKey":
            condition = f"extensions.{json.dumps(predicate.required('name'))} != `null`"
        case "RecordIsTombstone":
            condition = "data == `null`"
            config.notes.append(
                "RecordIsTombstone is true for null data only: not for operation == 'delete', "
                "and never with the converters string and bytes"
            )
        case other:
            raise ValueError(f"the predicate {other} has no equivalent, so its transform is left out. Use `when`")
    return f"!({condition})" if transform.flag("negate") else condition


def _paths(config: Config, *names: str) -> list[str]:
    return [path.replace("`", "") for path in config.items(*names)]


def _pairs(config: Config, name: str) -> dict[str, str]:
    pairs = [item.rpartition(":") for item in _paths(config, name)]
    return {left.strip(): right.strip() for left, _, right in pairs}


def _cast(config: Config) -> Settings:
    types = {path: name.lower() for path, name in _pairs(config, "spec").items()}
    if set(types.values()) - {"string"}:
        config.notes.append("cast refuses a value that Kafka Connect would cut off. Set its `truncate` to allow that")
    if {"string", "boolean"} & set(types.values()):
        config.notes.append("cast writes times in ISO 8601, and reads yes, t and 1 as true")
    return given(to=types.pop("", None), fields=types)


def _insert_field(config: Config) -> Settings:
    sources = {"topic": "queue", "partition": "to_number(partition)", "offset": "offset", "timestamp": "timestamp"}
    fields = {name: config.text(f"{name}.field").rstrip("!?") for name in (*sources, "static")}
    for name, field in fields.items():
        if "." in field:
            config.refuse(f"{name}.field", "a name with a dot becomes a nested field. Add flatten")
    if fields["timestamp"]:
        config.notes.append(f"{fields['timestamp']} holds milliseconds. Add timestamp_converter to make it a timestamp")
    return given(
        values={fields["static"]: _constant(config, fields["static"], "static.value")} if fields["static"] else None,
        expressions={fields[name]: source for name, source in sources.items() if fields[name]},
    )


def _constant(config: Config, name: str, key: str) -> str:
    return config.secret(key) if secrets.literals({name: config.text(key)}) else config.text(key)


def _header_from(config: Config) -> Settings:
    paths, headers = _paths(config, "fields"), config.items("headers")
    if not len(set(paths)) == len(paths) == len(headers):
        raise ValueError("header_from needs one header for each field, and is left out")
    return given(
        fields=dict(zip(paths, headers, strict=True)),
        move=config.choice("operation", {"move": True, "copy": None}, None),
    )


def _date_format(config: Config, name: str) -> str:
    format = config.text(name)
    if "SSS" in format or "XXX" in format:
        config.notes.append(f"{config.prefix}{name}: SSS is written with six digits, and XXX without a colon")
    return java.date_format(format)


def _timestamp_router(config: Config) -> Settings:
    name = (config.text("topic.format") or "$${topic}-$${timestamp}").replace("%", "%%").replace("$${topic}", "{queue}")
    return {"format": name.replace("$${timestamp}", _date_format(config, "timestamp.format") or "%Y%m%d")}


def _pattern_rename(config: Config) -> Settings:
    flags = config.choice("field.pattern.flags", {"case_insensitive": "(?i)"}, "")
    return _substitution(flags + config.required("field.pattern"), config.raw("field.replacement"))


def _regex_router(config: Config) -> Settings:
    pattern = config.required("regex")
    if re.search(r"[*+?}]\?|\|", pattern) and not pattern.endswith("$"):
        config.notes.append(f"{config.prefix}regex: the whole name is replaced, also if a shorter start of it matches")
    return given(**_substitution(pattern, config.raw("replacement")))


def _substitution(pattern: str, replacement: str) -> Settings:
    pattern = java.pattern(pattern)
    return {"pattern": pattern, "replacement": java.replacement(replacement, re.compile(pattern).groups)}


def _change_case(config: Config) -> Settings:
    config.raw("from")  # every style is recognized
    config.notes.append("change_case takes a run of capitals as one word: orderID becomes order_id, not order_i_d")
    cases = {"lower_underscore": "snake", "upper_underscore": "upper_snake", "lower_hyphen": "kebab"}
    return given(to=config.choice("to", cases | {"lower_camel": "camel", "upper_camel": "pascal"}, None))


_TRANSFORMS: dict[str, tuple[str, Callable[[Config], Settings]]] = {
    "Cast": ("cast", _cast),
    "ChangeCase": ("change_case", _change_case),
    "DropHeaders": ("drop_headers", lambda c: given(headers=c.items("headers"))),
    "ExtractField": ("extract_field", lambda c: given(field=c.required("field").replace("`", ""))),
    "ExtractNestedField": (
        "extract_field",
        lambda c: given(
            field=f"{c.required('input.outer.field.name')}.{c.required('input.inner.field.name')}",
            into=c.required("output.field.name"),
        ),
    ),
    "Flatten": ("flatten", lambda c: {"delimiter": c.text("delimiter")} if c.has("delimiter") else {}),
    "HeaderFrom": ("header_from", _header_from),
    "HoistField": ("hoist_field", lambda c: given(field=c.required("field"))),
    "InsertField": ("insert_field", _insert_field),
    "InsertHeader": (
        "insert_header",
        lambda c: given(values={c.required("header"): _constant(c, c.raw("header"), "value.literal")}),
    ),
    "MaskField": ("mask_field", lambda c: given(fields=_paths(c, "fields"), replacement=c.text("replacement"))),
    "PatternRename": ("pattern_rename", _pattern_rename),
    "RegexRouter": ("regex_router", _regex_router),
    "ReplaceField": (
        "replace_field",
        lambda c: given(
            include=_paths(c, "include", "whitelist"),
            exclude=_paths(c, "exclude", "blacklist"),
            rename=_pairs(c, "renames"),
        ),
    ),
    "SetMaximumPrecision": ("set_maximum_precision", lambda c: given(precision=c.number("precision.max"))),
    "SetNull": ("set_null", lambda _: {}),
    "SetSchemaMetadata": (
        "set_schema_metadata",
        lambda c: given(name=c.text("schema.name"), version=c.number("schema.version")),
    ),
    "TimestampConverter": (
        "timestamp_converter",
        lambda c: given(
            to=c.required("target.type").lower(),
            fields=_paths(c, "field"),
            format=_date_format(c, "format"),
            unit=c.text("unix.precision"),
        ),
    ),
    "TimestampRouter": ("timestamp_router", _timestamp_router),
    "ValueToKey": ("value_to_key", lambda c: given(fields=_paths(c, "fields"))),
}
