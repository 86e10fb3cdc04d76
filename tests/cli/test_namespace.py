"""`oms namespace`, and the limits and counts in the other commands."""

import pytest

from tests.cli.conftest import Oms


def words(text: str) -> list[str]:
    """Return the lines of some output, with single spaces between their words."""
    return [" ".join(line.split()) for line in text.splitlines()]


def test_a_namespace_from_birth_to_death(oms_cli: Oms) -> None:
    created = oms_cli("namespace", "create", "shop", "--max-backlog", "2", "--max-backlog-bytes", "2MiB")
    assert created.stdout == "created the namespace shop with room for 2 messages or 2.0 MiB\n"

    oms_cli("send", "shop://orders", "a", "b")
    assert oms_cli.error("send", "shop://orders", "c")["kind"] == "queue_full"

    described = words(oms_cli("namespace", "describe", "shop").stdout)
    assert {"backlog 2 of 2 (full)", "shop://orders 2 2 0 0 0 0"} <= set(described)
    assert words(oms_cli("namespace", "list").stdout)[2].startswith("shop 2 of 2 (full)")
    assert [each["name"] for each in oms_cli.json("namespace", "list")] == ["default", "shop"]

    updated = oms_cli.json("namespace", "update", "shop", "--max-backlog", "none", "--max-backlog-bytes", "500MB")
    assert updated["config"] == {"max_backlog_bytes": 500_000_000}

    oms_cli("queue", "delete", "shop://orders", "--yes")
    oms_cli("namespace", "delete", "shop")
    assert oms_cli.error("namespace", "describe", "shop")["kind"] == "not_found"


@pytest.mark.parametrize("option", [["--max-backlog", "5MB"], ["--max-backlog-bytes", "much"], []])
def test_a_wrong_limit_is_a_wrong_command_line(oms_cli: Oms, option: list[str]) -> None:
    oms_cli("namespace", "update", "default", *option, code=2)


def test_queues_and_groups_show_where_their_messages_went(oms_cli: Oms) -> None:
    oms_cli("queue", "create", "orders", "--max-backlog", "4")
    oms_cli("send", "orders", "a", "b", "c")
    oms_cli("receive", "orders", "--group", "kitchen", "--max", "1")
    assert "backlog 2 of 4 (50%)" in words(oms_cli("queue", "describe", "orders").stdout)

    oms_cli("queue", "purge", "orders", "--yes")
    books = ["accepted 3", "waiting 0", "in flight 0", "settled 1", "dead 0", "dropped 2", "purged 2"]
    for command in (["queue", "describe", "orders"], ["group", "describe", "orders", "kitchen"]):
        assert words(oms_cli(*command).stdout)[-len(books) :] == books
        assert oms_cli.json(*command)["counts"]["dropped"] == {"purged": 2}

    assert "max_backlog" not in oms_cli.json("queue", "update", "orders", "--max-backlog", "none")["config"]
