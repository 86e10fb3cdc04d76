"""Families of .proto files, and what Google's library makes of their data."""

import tempfile
from functools import cache
from pathlib import Path

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from google.protobuf.message import DecodeError, Message
from grpc_tools import protoc

FORMAT = "PROTOBUF"
STRICTER = set()


def proto(body, syntax=3):
    return f'syntax = "proto{syntax}"; message M {{ {body} }}'


def family(*bodies, syntax=3):
    return [proto(body, syntax) for body in bodies]


_SCALARS = "bool int32 int64 uint32 uint64 sint32 sint64 fixed32 sfixed32 float double string bytes"
_ENUMS = ("A = 0; B = 1;", "A = 0; B = 1; C = 2;", "A = 0; C = 1; B = 2;", "A = 0; Z = 1;")
FAMILIES = {
    "scalars": family(*(f"{kind} a = 1;" for kind in _SCALARS.split())),
    "fields": family(
        "int32 a = 1; string b = 2;",
        "int32 a = 1;",
        "int32 a = 1; double c = 2;",
        "int32 a = 1; string renamed = 2;",
        "int32 a = 1; string b = 3;",
        "optional int32 a = 1; reserved 9;",
    ),
    "repeated": family(
        "int32 a = 1;",
        "repeated int32 a = 1;",
        "repeated int64 a = 1 [packed = false];",
        "string a = 1;",
        "repeated string a = 1;",
    ),
    "maps": family(
        "map<string, int32> a = 1;",
        "map<string, int64> a = 1;",
        "map<int32, int32> a = 1;",
        "message P { string key = 1; int32 value = 2; } repeated P a = 1;",
    ),
    "oneofs": family(
        "int32 a = 1; string b = 2;",
        "oneof o { int32 a = 1; } string b = 2;",
        "oneof o { int32 a = 1; string b = 2; }",
        "oneof p { int32 a = 1; string b = 2; bool c = 3; }",
        "oneof o { int32 a = 1; bool c = 3; } oneof p { string b = 2; }",
        "int32 a = 1;",
    ),
    "open enums": family(*(f"enum E {{ {each} }} E a = 1;" for each in _ENUMS), "int32 a = 1;", "int64 a = 1;"),
    "closed enums": family(
        *(f"enum E {{ {each} }} optional E a = 1;" for each in _ENUMS), "optional int32 a = 1;", syntax=2
    ),
    "required": family(
        "",
        "optional int32 a = 1;",
        "required int32 a = 1;",
        "optional int32 a = 1 [default = 7];",
        "required int64 a = 1; required string b = 2;",
        syntax=2,
    ),
    "messages": family(
        "message N { int32 x = 2; } N a = 1;",
        "message Renamed { int64 x = 2; bool y = 3; } Renamed a = 1;",
        "message N { string x = 2; } repeated N a = 1;",
        "M a = 1; int32 x = 2;",
        "M a = 1; int64 x = 2;",
        "bytes a = 1;",
    ),
}


@cache
def message_class(text):
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "m.proto").write_text(text)
        assert protoc.main(["protoc", f"-I{folder}", f"-o{folder}/out", "m.proto"]) == 0
        (file,) = descriptor_pb2.FileDescriptorSet.FromString(Path(folder, "out").read_bytes()).file
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("M"))


def scalar(field, random):
    match field.cpp_type:
        case field.CPPTYPE_ENUM:
            return random.choice(field.enum_type.values).number
        case field.CPPTYPE_BOOL:
            return random.random() < 0.5
        case field.CPPTYPE_FLOAT | field.CPPTYPE_DOUBLE:
            return random.uniform(-1e9, 1e9)
        case field.CPPTYPE_STRING:
            size = random.randrange(6)
            return random.randbytes(size) if field.type == field.TYPE_BYTES else "".join(random.choices("abü", k=size))
    bits = random.choice([3, 32 if field.cpp_type in (field.CPPTYPE_INT32, field.CPPTYPE_UINT32) else 64])
    return random.getrandbits(bits) - ((field.cpp_type in (field.CPPTYPE_INT32, field.CPPTYPE_INT64)) << bits - 1)


def fill(message, random):
    message.SetInParent()
    for field in message.DESCRIPTOR.fields:
        value = getattr(message, field.name)
        for _ in range(random.randrange(4) if field.is_repeated else field.is_required or random.random() < 0.7):
            if hasattr(value, "GetEntryClass"):
                key, item = (scalar(each, random) for each in field.message_type.fields)
                value[key] = item
            elif field.message_type:
                fill(value.add() if field.is_repeated else value, random)
            elif field.is_repeated:
                value.append(scalar(field, random))
            else:
                setattr(message, field.name, scalar(field, random))
    return message


def write(writer, random):
    return fill(message_class(writer)(), random).SerializeToString(deterministic=True)


def values(message, field, with_default):
    value = getattr(message, field.name)
    if not field.is_repeated:
        return [value] if with_default or field in dict(message.ListFields()) else []
    if hasattr(value, "GetEntryClass"):
        value = [value.GetEntryClass()(key=key, value=value[key]) for key in value]
    return sorted(value, key=lambda each: str(getattr(each, "key", "")))


def is_right(written, read):
    """Whether each field of the reader has the value of the writer's field of its name, or else of its number."""
    if not isinstance(written, Message):
        return read == (written.encode() if isinstance(written, str) and isinstance(read, bytes) else written)
    if not isinstance(read, Message):
        return read == written.SerializeToString()
    kind = written.DESCRIPTOR
    for field in read.DESCRIPTOR.fields:
        if source := kind.fields_by_name.get(field.name) or kind.fields_by_number.get(field.number):
            plain = not (field.is_repeated or source.is_repeated or field.message_type)
            sent, got = values(written, source, plain), values(read, field, plain)
            if field.enum_type and source.enum_type:
                symbols = [source.enum_type.values_by_number[number] for number in sent]
                sent = [field.enum_type.values_by_name.get(each.name, each).number for each in symbols]
            if len(sent) != len(got) or not all(map(is_right, sent, got, strict=False)):
                return False
    return True


def reads(reader, writer, data):
    try:
        read = message_class(reader).FromString(data)
    except DecodeError:
        return False
    return read.IsInitialized() and is_right(message_class(writer).FromString(data), read)
