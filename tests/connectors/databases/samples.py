"""Values at the edges of every type, as SQL, by the type."""

UID = "123e4567-e89b-12d3-a456-426655440000"
DOUBLES = ["0.30000000000000004", "-1.7976931348623157e308", "2.2250738585072014e-308", "-1.2345678901234567e-7", "0"]
DOCUMENTS = [
    '{"b": ["é😀", 1.5, null, true, false, ""], "aa": {"": {}}, "c": []}',
    "[-32768, 65535, -2147483648, 4294967295, -9223372036854775808, 18446744073709551615, 0.1]",
    '"text"',
    "0",
    "false",
    "[[1, 2], [3, 4]]",
]


def texts(*values):
    return ["'" + value.replace("'", "''") + "'" for value in values]


_ODD_TEXT = texts("", " a ", "NULL", "é😀,\"{}\\\n\t'")
POSTGRES = {
    "bool": ["true", "false"],
    "int2": texts("-32768", "32767"),
    "int4": texts("-2147483648", "2147483647"),
    "int8": texts("-9223372036854775808", "9223372036854775807"),
    "float4": texts("0.1", "3.4028235e38", "1e-45", "-0", "NaN", "-Infinity"),
    "float8": texts(*DOUBLES, "5e-324", "NaN", "Infinity"),
    "numeric": texts("1.50", "NaN", "1e-40", "-1e100", "0"),
    "numeric(30, 10)": texts("-12345678901234567890.0123456789", "0.0000000001"),
    "money": texts("-92233720368547758.08", "0.01"),
    "text": _ODD_TEXT,
    "varchar(12)": _ODD_TEXT,
    "bpchar(12)": _ODD_TEXT,
    '"char"': texts("a"),
    "name": _ODD_TEXT,
    "bytea": texts("", r"\x00ff5c22"),
    "date": texts("0001-01-01", "9999-12-31", "1582-10-10"),
    "time": texts("00:00", "23:59:59.999999", "04:05:06.5"),
    "timetz": texts("23:59:59.999999-15:59", "04:05:06.5+05:30"),
    "timestamp": texts("0001-01-01", "9999-12-31 23:59:59.999999", "2001-02-03 04:05:06.07"),
    "timestamptz": texts("0001-01-02Z", "9999-12-30 23:59:59.999999Z", "1850-01-01 00:00+01"),
    "interval": texts("1 month 2 days", "-1 year +2 days -00:00:00.000001", "178000000 years"),
    "uuid": texts(UID),
    "json": texts(*DOCUMENTS, r'"\u0000"'),
    "jsonb": texts(*DOCUMENTS),
    "jsonpath": texts("$.a[*] ? (@ > 1)"),
    "xml": texts("<a b='é'/>", ""),
    "bit(3)": texts("010"),
    "varbit": texts("", "0010"),
    "inet": texts("10.0.0.1", "10.0.0.1/8", "::ffff:1.2.3.4"),
    "cidr": texts("10.0.0.0/8"),
    "macaddr": texts("08:00:2b:01:02:03"),
    "macaddr8": texts("08:00:2b:01:02:03:04:05"),
    "point": texts("(0.30000000000000004,-1e300)"),
    "line": texts("{1,2,3}"),
    "lseg": texts("[(1,2),(3,4)]"),
    "box": texts("(3,4),(1,2)", "(1,1),(0,0)"),
    "path": texts("[(1,2),(3,4)]"),
    "polygon": texts("((0,0),(1,1),(1,0))"),
    "circle": texts("<(1,2),3>"),
    "tsvector": texts("a:1A é:2"),
    "tsquery": texts("a & !b"),
    "int4range": texts("[1,3)", "empty"),
    "int8range": texts("(,3]"),
    "numrange": texts("[1.50,)"),
    "daterange": texts("[2001-02-03,infinity)"),
    "tsrange": texts("[2001-02-03 04:05,)"),
    "tstzrange": texts("[-infinity,infinity]"),
    "int4multirange": texts("{[1,3),[5,7)}", "{}"),
    "int8multirange": texts("{[1,3)}"),
    "nummultirange": texts("{[1.50,3)}"),
    "datemultirange": texts("{[2001-02-03,)}"),
    "tsmultirange": texts("{[2001-02-03 04:05,)}"),
    "tstzmultirange": texts("{(,infinity]}"),
    "oid": texts("4294967295"),
    "tid": texts("(1,2)"),
    "xid": texts("7"),
    "xid8": texts("7"),
    "cid": texts("7"),
    "pg_lsn": texts("16/B374D848"),
    "pg_snapshot": texts("10:20:10,14"),
    "txid_snapshot": texts("10:20:10,14"),
    "refcursor": texts("a"),
    "aclitem": texts("postgres=r/postgres"),
    "regclass": texts("pg_class"),
    "regcollation": texts('"C"'),
    "regconfig": texts("simple"),
    "regdictionary": texts("simple"),
    "regnamespace": texts("public"),
    "regoper": texts("||/"),
    "regoperator": texts("+(int4,int4)"),
    "regproc": texts("now"),
    "regprocedure": texts("now()"),
    "regrole": texts("postgres"),
    "regtype": texts("int4"),
}
POSTGRES_OWN = {
    "mood": ("CREATE TYPE mood AS ENUM ('good', 'é, b')", texts("good", "é, b")),
    "positive": ("CREATE DOMAIN positive AS int CHECK (VALUE > 0)", ["5"]),
    "price": ("CREATE DOMAIN price AS numeric(5, 2)", ["1.5"]),
    "pair": ("CREATE TYPE pair AS (a int, b text)", texts('(1,"a b")', "(,)")),
}
"""Types that a user creates, with their statements."""

_BITS = {"tinyint": 8, "smallint": 16, "mediumint": 24, "int": 32, "bigint": 64}
_DECIMALS = (1, 0), (2, 2), (9, 0), (10, 1), (14, 4), (18, 9), (19, 10), (30, 15), (65, 0), (65, 30)
_SHAPES = {
    "point": "POINT(1 2)",
    "linestring": "LINESTRING(0 0, 1 1)",
    "polygon": "POLYGON((0 0, 1 0, 1 1, 0 0))",
    "multipoint": "MULTIPOINT(0 0, 1 1)",
    "multilinestring": "MULTILINESTRING((0 0, 1 1))",
    "multipolygon": "MULTIPOLYGON(((0 0, 1 0, 1 1, 0 0)))",
    "geometrycollection": "GEOMETRYCOLLECTION(POINT(1 2))",
    "geometry": "POINT(0 0)",
}
_STRINGS = [*texts("", " a ", "é😀'\"%"), "CHAR(0, 92, 10)"]
_BYTES = ["x''", "x'00ff'", "x'ff2000'", "x'2020'"]


def _decimals(precision, scale):
    nines = f"0{'9' * (precision - scale)}.{'9' * scale}"
    mixed = f"0{('1000000002' * 7)[: precision - scale]}.{('0000000034' * 3)[:scale]}"
    return texts(nines, "-" + nines, mixed, "-" + mixed, "0", f"-1e-{scale}")


def temporal(digits):
    """The types with a fraction of a second, for one number of its digits."""
    nines, one = "." + "9" * digits if digits else "", f".{1:0{digits}}" if digits else ""
    return {
        f"time({digits})": texts(
            "838:59:59", "-838:59:59", f"-00:00:01{one}", f"-00:00:00{nines}", f"24:00:00{nines}", "00:00:00"
        ),
        f"datetime({digits})": texts(f"0001-01-01 00:00:00{one}", f"9999-12-31 23:59:59{nines}", "2024-02-29 12:34:56"),
        f"timestamp({digits}) NULL": texts(f"1970-01-01 00:00:01{one}", f"2038-01-19 03:14:06{nines}"),
    }


MYSQL = {
    "year": ["1901", "2155", "0"],  # before the integers, since it has a bit among their signs
    **{f"bit({bits})": ["0", "1", str(2**bits - 1)] for bits in (1, 8, 10, 63, 64)},
    **{name: [str(-(2 ** (bits - 1))), str(2 ** (bits - 1) - 1), "-1"] for name, bits in _BITS.items()},
    **{f"{name} unsigned": ["0", str(2**bits - 1)] for name, bits in _BITS.items()},
    "boolean": ["0", "1", "2"],
    "int(5) zerofill": ["3"],
    **{f"decimal({precision}, {scale})": _decimals(precision, scale) for precision, scale in _DECIMALS},
    "float": ["0.1", "1234567.5", "-3.4e38", "1.2e-38"],
    "float(7, 2)": ["123.45", "-99999.99", "0.01"],
    "double": DOUBLES,
    "double(12, 4)": ["1.1234", "-12345678.9012", "8.0007"],
    "date": texts("0001-01-01", "9999-12-31", "2024-02-29"),
    **{name: values for digits in range(7) for name, values in temporal(digits).items()},
    # Before the strings, since only MariaDB gives them a character set.
    **{name: [f"ST_GeomFromText('{shape}')"] for name, shape in _SHAPES.items()},
    **dict.fromkeys(("char(9)", "varchar(63)", "varchar(64)", "tinytext", "text", "mediumtext"), _STRINGS),
    "char(255)": [*_STRINGS, "REPEAT('😀', 255)"],
    "longtext": [*_STRINGS, "REPEAT('é', 70000)"],
    **dict.fromkeys(("binary(3)", "binary(4)", "binary(16)", "varbinary(255)", "varbinary(256)"), _BYTES),
    **dict.fromkeys(("tinyblob", "blob", "mediumblob", "longblob"), _BYTES),
    "enum('b', '', 'a,''é', '1')": ["1", "2", "3", "4"],
    f"enum({', '.join(texts(*(f'e{number}' for number in range(300))))})": ["1", "256", "300"],
    "set('b', 'é', 'a')": texts("", "a,b", "é"),
    f"set({', '.join(texts(*(f's{number}' for number in range(64))))})": texts("s63", "s0,s8,s33"),
    "json": [
        *texts(*DOCUMENTS),
        "JSON_OBJECT('price', 19.95, 'whole', CAST(5 AS DECIMAL), 'less', -0.5, 'day', DATE '2026-01-02')",
        "JSON_ARRAY(TIME '-100:02:03.5', TIMESTAMP '2020-01-02 03:04:05', 1e300)",
        "JSON_OBJECT('long', REPEAT('a', 70000), 'small', JSON_ARRAY(1, -70000), 'n', -70000, 't', true)",
    ],
}
MYSQL_ONLY = {"json ": ["JSON_ARRAY(x'cafe', CAST(REPEAT('a', 100) AS BINARY))"]}
MARIADB_ONLY = {
    "uuid": texts(UID, "00000000-0000-0000-0000-000000000000", "018f3c5e-7b2a-7c00-8000-0123456789ab"),
    "inet4": texts("0.0.0.0", "10.0.0.0", "255.255.255.255"),
    "inet6": texts(
        *(":: ::1 1:: ::1.2.3.4 ::ffff:1.2.3.4 ::ffff:0:0 ::ffff:1 ::1:1:1 1:0:2:3:4:5:6:7 1:0:0:2:0:0:3:4".split()),  # noqa: SIM905
        "1:0:0:2:0:0:0:4",
        "1:2:3:4:5:6:7:abcd",
    ),
    "varchar(255) COMPRESSED CHARSET latin1": [*texts("", "é"), "REPEAT('é', 255)"],
    "varbinary(254) COMPRESSED": [*_BYTES, "REPEAT(x'00', 254)"],
    "text COMPRESSED": [*_STRINGS, "REPEAT('😀', 9000)"],
    "longblob COMPRESSED": [*_BYTES, "REPEAT(x'ff', 70000)"],
}
VECTOR = {"vector(2)": ["x'cdcccc3d000080bf'", "x'0000803f00000000'"], "varchar(2) CHARSET latin1": texts("é")}
