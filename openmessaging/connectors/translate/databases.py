"""Translates the JDBC connectors and Debezium's. Each function returns its part of a pipeline."""

from __future__ import annotations

import re
from urllib.parse import quote, unquote, urlencode

from openmessaging.connectors.translate.config import Config, Settings, given
from openmessaging.connectors.translate.transforms import literal


def jdbc_source(config: Config) -> Settings:
    """A query or one table, polled."""
    query, table = config.text("query"), ""
    if not query:
        table, *others = _tables(config)
        config.notes.append("Records have the table's primary key as their key, where JDBC's source gives them none")
        if others:
            for key in _TABLES:
                config.refuse(key, f"a pipeline reads one table. Copy it for {', '.join(others)}")
    modes = ("bulk", "incrementing", "timestamp", "timestamp+incrementing")
    mode = config.choice("mode", {name: name for name in modes}, "bulk")
    columns = {}
    for kind in ("incrementing", "timestamp"):
        if kind in mode:
            key = f"{kind}.column.name"
            columns[kind], *others = config.items(key) or [config.variable(key, f"the name of the {kind} column")]
            if others:
                config.refuse(key, "only the first column is used. Combine them with COALESCE in a `query`")
    source = given(
        type="sql",
        **_jdbc(config),
        table=table,
        query=query,
        **columns,
        interval=config.seconds("poll.interval.ms") or 5,
        lag=config.seconds("timestamp.delay.interval.ms"),
    )
    return given(
        source=source, queue=config.text("connect.topicname") or config.text("topic.prefix") + table.rpartition(".")[2]
    )


def jdbc_sink(config: Config) -> Settings:
    """A table for each queue."""
    if config.raw("connector.class").startswith("io.debezium."):
        config.notes.append(
            "The sink takes plain rows, as postgres_cdc and mysql_cdc send them. It does not unwrap Debezium's messages"
        )
    if not config.flag("delete.enabled"):
        config.notes.append("Deletes and truncates are always applied to the table. To keep its rows, add a filter")
    else:
        config.refuse("delete.enabled", "a tombstone deletes its row only if its key has fields")
    evolves = config.choice("schema.evolution", {"none": False, "basic": True}, False)
    sink = given(
        type="sql",
        **_jdbc(config),
        table=_target_table(config),
        mode=config.choice("insert.mode", {"insert": "insert", "upsert": "upsert"}, "insert"),
        key=_primary_key(config),
        auto_create=config.flag("auto.create", evolves),
        auto_evolve=config.flag("auto.evolve", evolves),
        batch=given(count=config.positive("batch.size")),
    )
    return {"sink": sink}


def _target_table(config: Config) -> str:
    key = config.spelling("collection.name.format", "table.name.format")
    table = config.text(key) or "{queue}"
    for theirs, ours in (("topic", "queue"), ("source.table", "table"), ("source.schema", "schema")):
        table = table.replace(f"$${{{theirs}}}", f"{{{ours}}}")
    if "$${" in table:
        config.refuse(key, "only the topic, and the source's table and schema, are filled in")
    if "{queue}" in table and "." in config.raw("topics"):
        config.notes.append("A dot in a queue's name stays in the name of its table. For another table, set `table`")
    return table


def _primary_key(config: Config) -> list[str]:
    key = config.spelling("pk.mode", "primary.key.mode")
    mode = config.choice(key, {name: name for name in ("none", "record_key", "record_value")}, "none")
    # With `key`, a record that lacks the fields is an error. Without it, the record would be inserted again.
    fields = [] if mode == "none" else config.items("pk.fields", "primary.key.fields")
    if mode != "none" and not fields:
        config.refuse(key, "name the columns in the sink's `key`, or an upsert may add the same row twice")
    elif mode == "record_key":
        config.refuse(key, "the key's columns are taken from the data first. Give a plain key a name with hoist_field")
    return fields


def postgres(config: Config) -> Settings:
    """Debezium's PostgreSQL connector."""
    config.refuse(
        "slot.name", "the pipeline creates its own slot. Drop the old one after the move, or it keeps the WAL"
    )
    config.refuse("plugin.name", "pgoutput is always used")
    tls = given(**{name: config.text(f"database.{name}") for name in ("sslmode", "sslrootcert", "sslcert", "sslkey")})
    path = config.required("database.dbname") + (f"?{urlencode(tls, safe='/${}:')}" if tls else "")
    return _debezium(config, "postgres_cdc", "postgresql", path, publication=config.text("publication.name"))


def mysql(config: Config) -> Settings:
    """Debezium's MySQL and MariaDB connectors."""
    config.refuse("database.server.id", "the pipeline uses its own server id, so that it can run alongside Debezium")
    if config.raw("snapshot.mode").lower() == "never":
        config.refuse("snapshot.mode", "the binary log is read from its end, not from its start")
    database = _tables(config)[0].rpartition(".")[0]
    if not database:
        key = config.spelling("database.include.list", "database.whitelist")
        database, *others = config.items(key) or [""]
        if others:
            config.refuse(key, "only the first is used. Name the tables of the others as database.table")
    return _debezium(config, "mysql_cdc", "mysql", database)


_TABLES = ("table.include.list", "table.whitelist")


def _tables(config: Config) -> list[str]:
    names = [name.replace("\\.", ".") for name in config.items(*_TABLES)]
    exact = [name for name in names if re.fullmatch(r"[\w. -]+|\$\{.*\}", name)]
    if not names:
        config.notes.append("The connector read every table that it found. A pipeline reads only those that it names")
    if exact != names:
        patterns = ", ".join(name for name in names if name not in exact)
        config.notes.append(f"Tables are named exactly. Add those that {patterns} stands for")
        for key in _TABLES:
            config.refuse(key, "patterns have no equivalent")
    return exact or [config.variable("table", "the table to read, which the configuration does not name")]


def _debezium(config: Config, kind: str, scheme: str, path: str, **settings: str) -> Settings:
    address = ":".join(filter(None, (config.required("database.hostname"), config.text("database.port"))))
    snapshots = {"initial": True, "never": False, "no_data": False, "schema_only": False}
    source = given(
        type=kind,
        url=f"{scheme}://{_user(config.text('database.user'))}{address}/{path}",
        password=config.secret("database.password"),
        tables=_tables(config),
        snapshot=config.choice("snapshot.mode", snapshots, True),
        **settings,
    )
    config.notes.append(
        "A change is the row itself with the property connect.operation, also for a delete; there is no `after`"
    )
    if queue := config.text("connect.topicname"):
        return {"source": source, "queue": queue}
    prefix = literal(config.required("topic.prefix", "database.server.name"))
    route = {"type": "route", "expression": f"join('.', [{prefix}, extensions.schema, extensions.table])"}
    return {"source": source, "transforms": [route]}


def _jdbc(config: Config) -> Settings:
    url, user = config.required("connection.url"), config.text("connection.user", "connection.username")
    password = config.secret("connection.password")
    if file := re.fullmatch(r"jdbc:sqlite:([^?]+)", url):
        return {"url": f"sqlite:///{file[1]}"}
    parts = re.fullmatch(r"jdbc:(postgresql|mysql|mariadb)://([^?@,;()]*)(?:\?(.*))?", url)
    if parts is None:
        config.refuse("connection.url", "only plain URLs of PostgreSQL, MySQL, MariaDB and SQLite are translated")
        return given(
            url=config.variable("database.url", "the database's URL for SQLAlchemy, with its user"), password=password
        )
    options = dict(option.partition("=")[::2] for option in (parts[3] or "").split("&") if option)
    user = unquote(options.pop("user", "")) or user
    if options.pop("password", None):
        password = config.variable("url.password", "the password in connection.url")
    if parts[1] == "postgresql" and options.get("ssl") in ("true", ""):
        options.setdefault("sslmode", "verify-full")
        del options["ssl"]
    kept = "&".join(f"{name}={options.pop(name)}" for name in ("sslmode", "sslrootcert") if name in options)
    if options:
        config.refuse("connection.url", f"its options {', '.join(options)} are the JDBC driver's")
    scheme = parts[1].replace("mariadb", "mysql")
    return given(url=f"{scheme}://{_user(user)}{parts[2]}{kept and '?'}{kept}", password=password)


def _user(name: str) -> str:
    return name and f"{name if name.startswith('${') else quote(name, safe='')}@"
