import io
import json
from unittest.mock import patch

import pytest

from openmessaging import blocking as oms
from openmessaging.cli import queue as module
from openmessaging.model.driver.replay import CopyInfo
from tests.cli.conftest import Oms


def test_create(oms_cli: Oms) -> None:
    assert oms_cli("queue", "create", "orders").stdout == "created default://orders with 1 partition\n"
    info = oms_cli.json("queue", "create", "bills", "--partitions", "3")
    assert (info["name"], info["partitions"], info["offsets"]) == ("default://bills", 3, [[0, 0]] * 3)
    assert oms_cli.error("queue", "create", "orders")["code"] == 1406
    assert oms_cli.error("queue", "create", "nowhere://orders")["code"] == 1405
    assert oms_cli.error("queue", "create", "x", "--partitions", "0", code=2)["code"] == 1418


def test_list(oms_cli: Oms) -> None:
    oms_cli("queue", "create", "orders")
    oms_cli("send", "bills", "a", "b")
    assert oms_cli("queue", "list").stdout.splitlines() == [
        "queue             partitions  messages  groups",
        "default://bills            1         2",
        "default://orders           1         0",
    ]
    assert [queue["name"] for queue in oms_cli.json("queue", "list")] == ["default://bills", "default://orders"]


def test_describe(oms_cli: Oms) -> None:
    oms_cli("send", "orders", "a", "b")
    oms_cli("receive", "orders", "--group", "g", "--timeout", "0")
    text = oms_cli("queue", "describe", "orders").stdout
    assert "partition 0   offsets 0 to 2" in text
    info = oms_cli.json("queue", "describe", "default://orders")
    assert (info["messages"], info["groups"]) == (2, ["g"])
    assert oms_cli.error("queue", "describe", "nothing")["code"] == 1404


def test_update(oms_cli: Oms) -> None:
    oms_cli("queue", "create", "orders", "--retention", "keep")
    printed = oms_cli("queue", "update", "orders", "--deduplication-window", "600", "--retention-age", "5").stdout
    assert printed == "updated default://orders: deduplication_window 600.0, retention_age 5.0\n"
    config = oms_cli.json("queue", "update", "orders", "--retention-bytes", "1000")["config"]
    assert (config["retention"], config["deduplication_window"], config["retention_bytes"]) == ("keep", 600, 1000)
    assert oms_cli.error("queue", "update", "nothing", "--retention", "keep")["code"] == 1404
    assert "Name a setting" in oms_cli.error("queue", "update", "orders", code=2)["reason"]


def test_an_error_names_the_command_that_sets_a_deduplication_window(oms_cli: Oms) -> None:
    oms_cli("queue", "create", "orders")
    with oms.connect(oms_cli.url) as access_point, access_point.create_producer() as producer:
        message = producer.create_message("orders", b"a", message_key="k")
        with pytest.raises(oms.OMSRuntimeException) as refused:
            producer.send_once(message, key="k")
        command = refused.value.next_step.partition(": oms ")[2]
        oms_cli(*command.split())
        producer.send_once(message, key="k")


def test_purge(oms_cli: Oms) -> None:
    oms_cli("send", "orders", "a", "b")
    assert "Drop all 2 messages" in oms_cli("queue", "purge", "orders", input="", code=1).stderr
    assert oms_cli("queue", "purge", "orders", "--yes").stdout == "dropped 2 messages of default://orders\n"
    assert oms_cli.json("queue", "purge", "orders", "--yes") == {"queue": "default://orders", "purged": 0}
    assert oms_cli("receive", "orders", "--peek", code=3).stdout == ""
    assert oms_cli.error("queue", "purge", "nothing", "--yes")["code"] == 1404


def test_delete(oms_cli: Oms) -> None:
    oms_cli("send", "orders", "a")
    assert oms_cli.json("queue", "delete", "orders", "--yes") == {"queue": "default://orders", "deleted": True}
    assert oms_cli.error("queue", "delete", "orders", "--yes")["code"] == 1404


def test_copy(oms_cli: Oms) -> None:
    oms_cli("send", "orders", "a", "b", "c", "d")
    oms_cli("queue", "create", "aside")
    assert oms_cli("queue", "copy", "orders", "aside", "--from", "offset:1", "--until", "offset:3").stdout == (
        "copied default://orders to default://aside\n"
    )
    assert oms_cli("receive", "aside", "--peek").stdout == "b\nc\n"
    for _ in range(2):
        assert oms_cli.json("queue", "copy", "orders", "aside", "--name", "once")["ends"] == [4]
    assert oms_cli.json("queue", "describe", "aside")["messages"] == 6
    assert oms_cli.error("queue", "copy", "none", "aside")["code"] == 1404
    assert oms_cli.error("queue", "copy", "orders", "none")["code"] == 1404
    assert oms_cli.error("queue", "copy", "orders", "aside", "--from", "there")["code"] == 1418


def test_the_bar_fills() -> None:
    class Terminal(io.StringIO):
        def isatty(self) -> bool:
            return True

    shown = Terminal()
    with patch("sys.stderr", shown), module._bar() as show:
        for left in (4, 2, 0):
            show(CopyInfo("c", "a", "b", [4 - left], [4]))
    assert "4/4" in shown.getvalue()


def prices(oms_cli: Oms) -> None:
    oms_cli("queue", "create", "prices", "--compact", "--tombstone-age", "60")
    for key, value in (("a", "1"), ("b", "1"), ("a", "2"), ("b", ""), ("c", "3")):
        oms_cli("send", "prices", value, "--key", key)


def test_table_and_get(oms_cli: Oms) -> None:
    prices(oms_cli)
    assert oms_cli("queue", "table", "prices").stdout == "a\t2\nc\t3\n"
    assert [line["key"] for line in oms_cli.lines("queue", "table", "prices")] == ["a", "c"]
    assert oms_cli("queue", "get", "prices", "a").stdout == "2\n"
    assert oms_cli.json("queue", "get", "prices", "c")["body"] == "3"
    for key in "bz":
        assert f"nothing for the key {key}" in oms_cli("queue", "get", "prices", key, code=3).stderr
    assert oms_cli.error("queue", "table", "none")["code"] == 1404
    assert oms_cli.error("send", "prices", "x")["code"] == 1418


def test_follow(oms_cli: Oms) -> None:
    prices(oms_cli)
    process = oms_cli.popen("queue", "table", "prices", "--follow", "--json")
    assert process.stdout is not None
    assert [json.loads(process.stdout.readline())["key"] for _ in range(2)] == ["a", "c"]
    process.terminate()
    process.communicate(timeout=60)


def test_settings_of_a_new_queue(oms_cli: Oms) -> None:
    info = oms_cli.json("queue", "create", "kept", "--retention", "keep", "--retention-age", "60", "--partitions", "2")
    assert info["config"] == {"retention": "keep", "retention_age": 60.0}
    assert oms_cli.error("queue", "create", "odd", "--compact", "--retention-age", "5")["code"] == 1418
    assert "retention_bytes" not in oms_cli("queue", "describe", "kept").stdout
