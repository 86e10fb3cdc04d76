import asyncio

import openmessaging as oms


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
