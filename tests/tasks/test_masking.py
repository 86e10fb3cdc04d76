"""Secrets reach the task and whoever asks for its result, and are masked wherever a job is shown."""

import subprocess
import sys
from dataclasses import dataclass
from datetime import date
from typing import Any

import pytest
from pydantic import BaseModel, Field, PostgresDsn, Secret, SecretBytes, SecretStr

import openmessaging as oms
from openmessaging.jobs import current_job, group
from openmessaging.model.formats.codec import JsonCodec, MessagePackCodec
from openmessaging.model.formats.secrets import MASK
from openmessaging.tasks.job import masked
from openmessaging.testing import TestApp
from tests.server.http.clients import CLIENT
from tests.servers import memory, serving
from tests.waiting import until

PASSWORD = "sesame"
SECRET = SecretStr(PASSWORD)


class Login(BaseModel, serialize_by_alias=True):
    user: str
    password: SecretStr | None = Field(alias="pass")


@dataclass
class Account:
    logins: list[Login]


LOGIN = Login(**{"user": "ann", "pass": PASSWORD})


@pytest.fixture
def app(each_job_store):
    return oms.App(memory(), tasks={"retry": oms.Backoff(max_delivery=1)})


@pytest.mark.parametrize(
    ("kind", "value", "shown"),
    [
        (SecretStr, SECRET, MASK),
        (SecretBytes, SecretBytes(PASSWORD.encode()), MASK),
        (Secret[date], Secret[date](date(2000, 1, 2)), MASK),
        (PostgresDsn, PostgresDsn(f"postgresql://ann:{PASSWORD}@127.0.0.1/shop"), MASK),
        (dict[int, tuple[str, SecretStr]], {1: ("ann", SECRET)}, {1: ("ann", MASK)}),
        (dict[SecretStr, int], {SECRET: 1}, MASK),
        (Account, Account([LOGIN]), {"logins": [{"user": "ann", "pass": MASK}]}),
        (Login, Login(**{"user": "ann", "pass": None}), {"user": "ann", "pass": None}),
        (list[SecretStr], [SECRET] * 1000, MASK),
    ],
)
async def test_arguments_and_results(app, kind, value, shown):
    @app.task
    async def echo(first: kind, second: kind) -> kind:
        assert first == second == value
        return first

    async with TestApp(app) as test:
        handle = await echo.using(delay=5).aenqueue(value, second=value)
        waiting = await handle.ajob()
        await test.advance(5)
        assert await handle.aresult() == value
        done = await app.job(handle.id)

    assert masked(done).result == shown
    for job in (waiting, done):
        assert (masked(job).args, masked(job).kwargs) == ((shown,), {"second": shown})
        assert PASSWORD not in repr(job)


async def test_steps_pass_on_where_the_secrets_are(app):
    @app.task
    async def issue():
        return {"token": SECRET}

    @app.task
    async def use(tokens: Any, user: str, password: SecretStr):
        return tokens == [{"token": password.get_secret_value()}]

    async with TestApp(app):
        issued = await group([issue.step()]).aenqueue()
        used = await group([issue.step()]).then(use, "ann", PASSWORD).aenqueue()

        assert await used.aresult() is True
        assert masked(await used.ajob()).args == ([{"token": MASK}], "ann", MASK)
        assert masked(await issued.ajob(wait=5)).result == [{"token": MASK}]


async def test_different_secrets_are_different_unique_keys(app):
    @app.task(unique=True, delay=5)
    async def log_in(password: SecretStr): ...

    async with TestApp(app):
        first, same, other = [await log_in.aenqueue(SecretStr(each)) for each in "aab"]
    assert first.id == same.id != other.id


async def test_progress_and_the_result_of_a_listener(app):
    @app.task(run_in="thread")
    def log_in():
        current_job().progress({"token": SECRET})
        return until(lambda: app.job_sync(current_job().id).progress)

    @app.listener("logins", keep_results=60)
    async def issue(user: str):
        return LOGIN

    async with app:
        progress = await (await log_in.aenqueue()).aresult()
        sent = await app.send("logins", "ann")
        job = await app.job(sent.message_id, Login, wait=30)

    assert progress == {"token": MASK}
    assert (job.result, masked(job).result) == (LOGIN, MASK)


@pytest.mark.parametrize("codec", [JsonCodec(), MessagePackCodec()])
def test_an_invalid_body_is_not_quoted(codec):
    with pytest.raises(ValueError, match="Field required") as caught:
        codec.decoder(Login)(codec.encode({"pass": PASSWORD}))
    assert PASSWORD not in str(caught.value)


def test_jobs_that_come_over_http(app, caplog):
    @app.task(name="log_in")
    async def log_in(login: Login) -> SecretStr:
        return login.password.get_secret_value()

    with serving(app.url, http={"listen": "127.0.0.1:0"}) as node:

        def enqueue(**kwargs):
            response = CLIENT.post(f"{node.http}/v1/jobs", json={"task": "log_in", "kwargs": kwargs})
            return node.http + response.headers["location"]

        valid = enqueue(login={"user": "ann", "pass": PASSWORD})
        invalid = enqueue(login={"pass": PASSWORD})
        misspelt = enqueue(logn={"pass": PASSWORD})
        app.run_sync(once=True)
        CLIENT.post(f"{invalid}/retry").raise_for_status()

        for url in (f"{valid}?mask=true", invalid, misspelt, f"{node.http}/v1/jobs"):
            assert PASSWORD not in CLIENT.get(url).raise_for_status().text

        for url in (valid, f"{valid}?wait=1"):  # Programs poll for a result, or wait for it.
            job = CLIENT.get(url).json()
            assert job.pop("result") == PASSWORD
            assert PASSWORD not in str(job)

    assert "Field required" in caplog.text
    assert PASSWORD not in caplog.text


@pytest.mark.slow
def test_the_command_line_with_a_child_process(tmp_path):
    def python(*arguments):
        return subprocess.check_output([sys.executable, *arguments], cwd=tmp_path, text=True)

    (tmp_path / "vault.py").write_text(
        "import openmessaging as oms, pydantic\n"
        "app = oms.App('./store')\n"
        "@app.task\n"
        "def echo(password: pydantic.SecretStr):\n"
        "    return [password, password.get_secret_value().upper()]\n"
    )
    job_id = python("-c", f"import vault; print(vault.echo.enqueue({PASSWORD!r}).id)").strip()
    python("-m", "openmessaging", "run", "vault:app", "--once")

    for options in ([], ["--json"]):
        output = python("-m", "openmessaging", "job", "show", job_id, "--url", "./store", *options)
        assert PASSWORD.upper() in output
        assert PASSWORD not in output
