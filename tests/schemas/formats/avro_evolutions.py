"""Families of Avro schemas, and what fastavro and Apache's library make of their data."""

import io
import json
import math
import uuid
from decimal import Decimal
from functools import cache

import avro.io
import avro.schema
import fastavro

FORMAT = "AVRO"
# Both libraries apply the writer's logical type, where Java applies the reader's; and they let the last alias win.
STRICTER = {"logical-type-changed", "decimal-changed", "ambiguous-alias"}


def field(name, kind, **more):
    return {"name": name, "type": kind, **more}


def record(*fields, name="R", **more):
    return {"type": "record", "name": name, "fields": list(fields), **more}


def enum(symbols, name="E", **more):
    return {"type": "enum", "name": name, "symbols": list(symbols), **more}


def fixed(size, name="F", **more):
    return {"type": "fixed", "name": name, "size": size, **more}


def array(items):
    return {"type": "array", "items": items}


def mapping(values):
    return {"type": "map", "values": values}


def logical(kind, name, **more):
    return {"type": kind, "logicalType": name, **more}


def in_field(*kinds):
    return [record(field("f", kind), field("end", "int"), name="Outer") for kind in kinds]


A, B, NEXT = field("a", "int"), field("b", "string"), field("next", ["null", "R"])
OPTIONAL = field("b", "string", default="none")
_FAMILIES = {
    "primitives": in_field("null", "boolean", "int", "long", "float", "double", "string"),
    "fields": [
        record(A),
        record(A, OPTIONAL),
        record(A, B),
        record(B, A),
        record(B),
        record(field("a", "long"), OPTIONAL),
        record(A, field("b", "int", default=1)),
        record(A, field("b", ["null", "string"], default=None)),
        record(A, field("c", array("int"), default=[1])),
    ],
    "unions": in_field(
        "int",
        ["int"],
        ["null", "int"],
        ["int", "null"],
        ["null", "long"],
        ["null", "int", "string"],
        ["string", "double"],
    ),
    "records in unions": in_field(
        record(A),
        ["null", record(A)],
        ["null", record(A, B)],
        [record(A), record(B, name="S")],
        [record(B, name="S"), record(A, OPTIONAL)],
    ),
    "collections": in_field(
        array("int"),
        array("long"),
        array(["null", "int"]),
        array(record(A)),
        array(record(A, B)),
        mapping("int"),
        mapping("double"),
        mapping(array("int")),
    ),
    "enums": in_field(enum("AB"), enum("BA"), enum("ABC"), enum("BC"), enum("AB", name="Other"), "string"),
    "fixed": in_field(fixed(2), fixed(4), fixed(2, name="G"), "bytes"),
    "recursion": [
        record(A, NEXT),
        record(field("a", "long"), NEXT),
        record(A, NEXT, B),
        record(A, field("children", array("R"), default=[])),
        record(A),
    ],
    "enum defaults": in_field(enum("AB"), enum("AB", default="A"), enum("ABC"), enum("AD", default="A")),
    "field aliases": [
        record(A),
        record(field("z", "int", aliases=["a"])),
        record(field("z", "int")),
        record(field("z", "string", aliases=["a"], default="")),
        record(A, field("z", "int")),
    ],
    "type aliases": [
        record(A),
        record(A, name="S", aliases=["R"]),
        record(A, name="S"),
        record(A, name="x.T"),
        record(A, name="y.T"),
        record(A, name="U", aliases=["x.T"]),
    ],
    "bytes": in_field("string", "bytes", ["null", "bytes"], logical("string", "uuid")),
    "times": in_field(
        "long", logical("long", "timestamp-millis"), logical("long", "timestamp-micros"), logical("int", "date")
    ),
    "decimals": in_field(*(logical("bytes", "decimal", precision=p, scale=s) for p, s in [(6, 2), (9, 2), (9, 3)])),
}
FAMILIES = {name: list(map(json.dumps, schemas)) for name, schemas in _FAMILIES.items()}

apache = cache(avro.schema.parse)


@cache
def fast(text):
    return fastavro.parse_schema(json.loads(text))


def generate(schema, random):
    match schema.get_prop("logicalType") or schema.type:
        case "record":
            return {each.name: generate(each.type, random) for each in schema.fields}
        case "union":
            return generate(random.choice(schema.schemas), random)
        case "array":
            return [generate(schema.items, random) for _ in range(random.choice([0, 0, 1, 2]))]
        case "map":
            return {f"k{n}": generate(schema.values, random) for n in range(random.randrange(3))}
        case "enum":
            return random.choice(schema.symbols)
        case "fixed" | "bytes":
            return random.randbytes(getattr(schema, "size", 5))
        case "int" | "long":
            bits = random.choice([7, 31 if schema.type == "int" else 63])
            return random.randrange(-(1 << bits), 1 << bits)
        case "float" | "double":
            return random.uniform(-1e9, 1e9)
        case "string":
            return "".join(random.choices("abü語", k=random.randrange(9)))
        case "boolean":
            return random.random() < 0.5
        case "uuid":
            return uuid.UUID(int=random.getrandbits(128))
        case "decimal":
            return Decimal(random.randrange(10**schema.precision)).scaleb(-schema.scale)
        case "null":
            return None
    return random.randrange(100_000)  # a date or a time


def write(writer, random):
    stream = io.BytesIO()
    fastavro.schemaless_writer(stream, fast(writer), generate(apache(writer), random))
    return stream.getvalue()


def is_right(reader, written, read):
    """Whether a value that was read is the written one as the reader's schema should see it."""
    match reader.type, read:
        case "union", _:
            return any(is_right(each, written, read) for each in reader.schemas)
        case "record", dict():
            for each in reader.fields:
                names = [name for name in [each.name, *(each.get_prop("aliases") or ())] if name in written]
                if not is_right(each.type, written[names[0]] if names else each.default, read.get(each.name, ...)):
                    return False
            return len(read) == len(reader.fields)
        case "array", list():
            return all(is_right(reader.items, *pair) for pair in zip(written, read, strict=True))
        case "map", dict():
            return all(is_right(reader.values, written[key], read[key]) for key in written | read)
        case "enum", _:
            return read == (written if written in reader.symbols else reader.get_prop("default"))
        case "float" | "double", float():
            return math.isclose(written, read, rel_tol=1e-7)
        case "bytes", bytes() if isinstance(written, str):
            return read == written.encode()
    return written == read


def by_fastavro(reader, writer, data):
    return fastavro.schemaless_reader(io.BytesIO(data), fast(writer), None if reader == writer else fast(reader))


def by_apache(reader, writer, data):
    return avro.io.DatumReader(apache(writer), apache(reader)).read(avro.io.BinaryDecoder(io.BytesIO(data)))


def reads(reader, writer, data, decode=by_fastavro):
    try:
        read = decode(reader, writer, data)
    except fastavro.read.SchemaResolutionError, avro.errors.AvroException, UnicodeDecodeError:
        return False
    return is_right(apache(reader), by_fastavro(writer, writer, data), read)
