import asyncio
import sys

import openmessaging as oms
from tests.cli.conftest import invoke
from tests.tasks.shop import Shop


def test_show_and_cancel(oms_cli, tmp_path):
    where = ("--url", str(tmp_path / "jobs"))
    app = oms.App(tmp_path / "jobs")

    @app.listener("sums", "adder", keep_results=3600)
    async def add(numbers: list[int]) -> dict[str, int]:
        return {"sum": sum(numbers)}

    async def fill():
        async with app:
            done = (await app.send("sums", [1, 2])).message_id
            await app.job_result(done)
            await app.send("other", 1)
            return done, (await app.send("sums", [], delay=3600)).message_id

    done, late = asyncio.run(fill())
    assert oms_cli.json("job", "show", "sums", done, *where)["result"] == {"sum": 3}
    assert '{"sum":3}' in oms_cli("job", "show", "sums", done, "--wait", "1s", *where).stdout
    assert "waiting" in oms_cli("job", "show", "sums", late, *where).stdout
    assert oms_cli.json("job", "cancel", "sums", late, *where) == {"id": late, "cancelled": True}
    assert oms_cli.json("job", "show", "sums", late, "--group", "adder", *where)["state"] == "cancelled"
    assert "done, failed or unknown" in oms_cli("job", "cancel", "sums", done, *where, code=3).stderr
    assert "unknown" in oms_cli("job", "show", "sums", "nothing", *where, code=3).stdout
    assert "keep_results" in oms_cli("job", "show", "other", done, *where, code=1).stderr


def test_list_show_and_retry_tasks(oms_cli):
    with Shop(oms_cli.url).working() as shop:
        ids = shop.fill()
        assert {each["state"]: each["id"] for each in oms_cli.json("job", "list")["jobs"]} == ids
        table = oms_cli("job", "list").stdout
        assert all(text in table for text in ('{"pages":3}', "due 2", "the card was declined"))
        assert "raise --limit" in oms_cli("job", "list", "--limit", "1").stderr
        assert oms_cli.json("job", "list", "--state", "done", "--task", "shop.mail") == {"jobs": [], "more": False}
        assert oms_cli.json("job", "show", ids["done"])["result"] == [["a.pdf"], {"sizes": {"(1, 2)": "2026-01-31"}}]
        assert "\nstate    done\nattempt  1\n" in oms_cli("job", "show", "tasks", ids["done"]).stdout
        assert 'raise ValueError("the card' in invoke(["job", "show", ids["failed"]], oms_cli.env).stdout
        shop.declines = False
        assert oms_cli("job", "retry", ids["failed"]).stdout == f"retried {ids['failed']}\n"
        assert "state    done" in invoke(["job", "show", ids["failed"], "--wait", "1m"], oms_cli.env).stdout
        assert "only a failed job" in oms_cli("job", "retry", ids["failed"], code=3).stderr
        assert oms_cli.json("job", "retry", "nothing", code=3) == {"id": "nothing", "retried": False}
        oms_cli("job", "show", "a", "b", "c", code=2)

        end = ids["done"][-8:]
        assert f"oms job list --search {end}" in oms_cli("job", "show", end, code=3).stderr
        assert ids["done"] in oms_cli("job", "list", "--search", end).stdout


def test_count_has_a_row_for_each_task(oms_cli):
    with Shop(oms_cli.url).working() as shop:
        ids = shop.fill()
        rows = oms_cli.json("job", "count")
        assert {state: sum(row[state] for row in rows) for state in ids} == dict.fromkeys(ids, 1)

        [row] = oms_cli.json("job", "count", "--queue", "slow.reports")
        assert (row["task"], row["running"], row["waiting"]) == ("shop.report", 1, 0)
        assert "shop.report" in oms_cli("job", "count").stdout


def test_list_goes_on_before_the_cursor_that_it_names(oms_cli):
    with Shop(oms_cli.url).working() as shop:
        shop.fill()
        everything = [job["id"] for job in oms_cli.json("job", "list")["jobs"]]

        cursor = oms_cli("job", "list", "--limit", "2").stderr.partition("--before ")[2].strip()
        assert oms_cli.json("job", "list", "--limit", "2")["cursor"] == cursor

        rest = oms_cli.json("job", "list", "--before", cursor)
        assert [job["id"] for job in rest["jobs"]] == everything[2:]
        assert not rest["more"]
        assert "cursor" in oms_cli("job", "list", "--before", "nonsense", code=1).stderr


def test_retry_and_cancel_all_that_match(oms_cli):
    with Shop(oms_cli.url).working() as shop:
        ids = shop.fill()
        assert "waiting for attempt 2, until 2" in invoke(["job", "show", ids["retrying"]], oms_cli.env).stdout
        assert oms_cli.json("job", "show", ids["waiting"])["waiting_for"][0]["kind"] == "time"
        assert '"later"' in oms_cli("job", "list", "--search", "LATER").stdout

        [group] = oms_cli.json("job", "errors")["errors"]
        retry = ("job", "retry", "--all", "--error", group["error"])
        assert "Retry 1 job(s)?" in oms_cli(*retry, input="n\n", code=1).stderr
        shop.declines = False
        assert oms_cli.json(*retry, "--yes") == {"retried": 1, "skipped": 0, "more": False}
        oms_cli(*retry, code=3)

        for wrong in ([], ["--task", "a"], ["id", "--all"], ["id", "--task", "a"], ["--all", "--search", ""]):
            oms_cli("job", "cancel", *wrong, code=2)
        assert "cannot cancel" in oms_cli("job", "cancel", "--all", "--state", "done", code=1).stderr
        oms_cli("job", "cancel", "--all", "--task", "", code=3)
        assert "the whole name" in oms_cli("job", "cancel", "--all", "--task", "mail", code=3).stderr
        assert "cancelled 1, skipped 0" in oms_cli("job", "cancel", "--all", "--task", "shop.mail", input="y\n").stdout


async def test_an_app_gives_its_url_namespace_and_group(oms_cli, tmp_path, monkeypatch):
    shop = Shop(tmp_path / "elsewhere", namespace="shop", group="billing")
    monkeypatch.setitem(sys.modules, "a_shop", shop)
    async with shop.app.sending():
        await shop.app.access_point.resource_manager().create_namespace("shop")
        job = await shop.charge.aenqueue(1)

    await asyncio.to_thread(oms_cli, "job", "cancel", "--all", "--queue", "tasks", "--yes", "--app", "a_shop:app")
    async with shop.app.sending():
        assert (await job.ajob()).state == "cancelled"
