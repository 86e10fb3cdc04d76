"""A rejected client fails at once, and reconnects when access is restored."""

import asyncio
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import trustme

import openmessaging as oms
from openmessaging.drivers.oms import channel
from openmessaging.endpoint.security.users import changing
from openmessaging.model.errors import OMSRuntimeException, OMSSecurityException
from tests.drivers.clock import no_timer_fires, skip
from tests.endpoint.security.helpers import add_user
from tests.servers import Serving, serving
from tests.waiting import ENDLESS, until_async


@pytest.fixture
def users(tmp_path: Path) -> Path:
    return tmp_path / "users.json"


@pytest.fixture
def token(users: Path) -> str:
    return add_user(users, "alice", "send,receive default://*")


@pytest.fixture
def server(users: Path, token: str, tmp_path: Path) -> Iterator[Serving]:
    with serving(f"oms:memory:{tmp_path.name}", security={"users": str(users)}) as running:
        yield running


def refresh(server: Serving) -> None:
    async def work() -> None:
        server.node.security.refresh()

    asyncio.run_coroutine_threadsafe(work(), server.loop).result(30)


def take_back(server: Serving, users: Path) -> None:
    with changing(str(users)) as read:
        read.users["alice"].tokens.clear()
    refresh(server)


def test_who_is_not_known_learns_so_at_once(server: Serving, monkeypatch: pytest.MonkeyPatch) -> None:
    # The server hashes a password before it answers, which takes seconds on a busy machine.
    monkeypatch.setattr("openmessaging.drivers.oms.connection.HELLO_TIMEOUT", ENDLESS)
    for key in ("", "wrong", "oms_01234567_x"):
        with (
            pytest.raises(OMSSecurityException) as caught,
            oms.blocking.connect(server.url, {"ACCOUNT_KEY": key, "OPERATION_TIMEOUT": ENDLESS * 1000}) as at,
        ):
            at.create_producer().start()
        assert caught.value.code == 1401


def test_what_is_forbidden_is_raised_to_who_asked(server: Serving, token: str) -> None:
    with oms.blocking.connect(server.url, {"ACCOUNT_KEY": token}) as access_point:
        with access_point.create_producer() as producer:
            producer.send(producer.create_message("orders", b"x"))
            with pytest.raises(OMSSecurityException, match="1403"):
                producer.send(producer.create_message("other://orders", b"x"))
            producer.send(producer.create_message("orders", b"y"))
        with pytest.raises(OMSSecurityException, match="1403"):
            access_point.resource_manager().delete_queue("orders")


def test_an_app_is_told_all_the_rights_that_it_lacks_before_any_message(server: Serving, token: str) -> None:
    app = oms.App(server.url, {"ACCOUNT_KEY": token})
    app.listener("orders", sends_to="billing://invoices")(lambda order: order)
    with pytest.raises(OMSRuntimeException, match="alice has no right to send billing://invoices"):
        asyncio.run(app.start())
    app.queue("orders", retention="keep")
    app.listener("sales://leads", group="desk")(lambda lead: None)
    assert [(each.fatal, each.next_step.partition(": ")[2]) for each in asyncio.run(app.check())] == [
        (True, "oms user grant alice 'manage default://orders'"),
        (True, "oms user grant alice 'receive sales://leads/desk'"),
        (True, "oms user grant alice 'send billing://invoices'"),
    ]


def test_the_check_knows_the_queues_that_keep_the_state_of_jobs(server: Serving, users: Path) -> None:
    def lacking(token):
        app = oms.App(server.url, {"ACCOUNT_KEY": token})
        app.listener("mails", group="g", keep_results=60)(lambda mail: None)
        return app, [each.reason for each in asyncio.run(app.check()) if each.fatal]

    async def start(app):
        async with app:
            pass

    worker = add_user(users, "worker", "send,receive,browse default://*")
    owner = add_user(users, "owner", "send,receive,browse,manage default://*")
    refresh(server)
    assert lacking(worker)[1] == [
        f"worker has no right to manage default://mails.g.job-{each}" for each in ("cancellations", "states")
    ]
    asyncio.run(start(lacking(owner)[0]))
    app, problems = lacking(worker)
    assert problems == []
    asyncio.run(start(app))


def test_a_key_that_is_taken_back_ends_calls_at_once(server: Serving, users: Path, token: str) -> None:
    async def work() -> None:
        connecting = oms.connect(server.url, {"ACCOUNT_KEY": token, "OPERATION_TIMEOUT": ENDLESS * 1000})
        async with connecting as access_point, access_point.create_producer() as producer:
            await producer.send(producer.create_message("orders", b"x"))
            consumer = access_point.create_pull_consumer("orders", group="kitchen")
            await consumer.start()
            assert await consumer.receive(timeout=30) is not None
            waiting = asyncio.ensure_future(consumer.receive(timeout=ENDLESS))
            await access_point.resource_manager().list_queues()  # a round trip, during which it begins to wait
            await asyncio.to_thread(take_back, server, users)
            with no_timer_fires(longer_than=10), pytest.raises(OMSSecurityException, match="1401"):
                await waiting
            with no_timer_fires(longer_than=10), pytest.raises(OMSSecurityException, match="1401"):
                await producer.send(producer.create_message("orders", b"y"))
            await consumer.stop()

    asyncio.run(work())


def test_acknowledgements_that_cannot_be_told_are_an_error(server: Serving, users: Path, token: str) -> None:
    async def work() -> None:
        connecting = oms.connect(server.url, {"ACCOUNT_KEY": token})
        async with connecting as access_point, access_point.create_producer() as producer:
            await producer.send(producer.create_message("orders", b"x"))
            consumer = access_point.create_pull_consumer("orders", group="kitchen")
            await consumer.start()
            message = await consumer.receive(timeout=30)
            assert message is not None
            await asyncio.to_thread(take_back, server, users)
            driver = await access_point.get_driver()
            await until_async(lambda: driver._channel.link is None)
            await message.ack()

    with pytest.raises(OMSSecurityException, match="1401"):
        asyncio.run(work())


def test_it_comes_back_when_it_may(server: Serving, users: Path, token: str) -> None:
    """A key that is asked for each time may be rotated; who asks again after a refusal has another try."""
    keys = [token]

    async def work() -> None:
        connecting = oms.connect(server.url, {"ACCOUNT_KEY": lambda: keys[-1]})
        async with connecting as access_point, access_point.create_producer() as producer:
            await producer.send(producer.create_message("orders", b"x"))
            await asyncio.to_thread(take_back, server, users)
            driver = await access_point.get_driver()
            await until_async(lambda: driver._channel.link is None)
            with pytest.raises(OMSRuntimeException):
                await producer.send(producer.create_message("orders", b"lost"))
            keys.append(await asyncio.to_thread(add_user, users, "alice", "send default://*"))
            await asyncio.to_thread(refresh, server)
            skip(channel.DENIED_PAUSE)
            await producer.send(producer.create_message("orders", b"y"))

    asyncio.run(work())


def test_a_key_that_ends_is_replaced_without_an_error(server: Serving, users: Path, token: str) -> None:
    fresh = add_user(users, "alice", "send default://*")
    refresh(server)
    keys = [token]

    async def work() -> None:
        connecting = oms.connect(server.url, {"ACCOUNT_KEY": lambda: keys[-1]})
        async with connecting as access_point, access_point.create_producer() as producer:
            await producer.send(producer.create_message("orders", b"x"))
            keys.append(fresh)

            def end() -> None:
                with changing(str(users)) as read:
                    del read.users["alice"].tokens[token.split("_")[1]]
                refresh(server)

            ending = asyncio.ensure_future(asyncio.to_thread(end))
            for number in range(50):
                await producer.send(producer.create_message("orders", str(number).encode()))
                await asyncio.sleep(0.01)  # paces the sends, so that the key ends among them
            await ending

    asyncio.run(work())
    assert server.node.driver is not None


def test_a_consumer_whose_right_ended_learns_so_and_others_go_on(server: Serving, users: Path, token: str) -> None:
    async def work() -> None:
        connecting = oms.connect(server.url, {"ACCOUNT_KEY": token})
        async with connecting as access_point, access_point.create_producer() as producer:
            await producer.send(producer.create_message("orders", b"x"))
            with pytest.raises(OMSSecurityException, match="1403"):
                consumer = access_point.create_pull_consumer("orders", group="kitchen")
                await consumer.start()
                assert await consumer.receive(timeout=30) is not None

                def restrict() -> None:
                    with changing(str(users)) as read:
                        read.users["alice"].grants = ["send default://*"]
                    refresh(server)
                    server.loop.call_soon_threadsafe(hang_up)

                def hang_up() -> None:
                    for connection in list(server.server.state.connections):
                        connection.close()

                await asyncio.to_thread(restrict)
                for _ in range(10):
                    await consumer.receive(timeout=2)
            await producer.send(producer.create_message("orders", b"y"))

    asyncio.run(work())


def test_tls_both_ways(tmp_path: Path, users: Path) -> None:
    authority = trustme.CA()
    authority.cert_pem.write_to_path(str(tmp_path / "ca.pem"))
    server_file, client_file = str(tmp_path / "server.pem"), str(tmp_path / "client.pem")
    authority.issue_cert("localhost", "127.0.0.1").private_key_and_cert_chain_pem.write_to_path(server_file)
    shown = authority.issue_cert("client", common_name="till", organization_name="Shop", organization_unit_name="1")
    shown.private_key_and_cert_chain_pem.write_to_path(client_file)
    add_user(users, "till", "send *", subjects=["O=Shop,OU=1,CN=till"])
    section = {"certificate": server_file, "client_authority": str(tmp_path / "ca.pem")}
    with serving(f"oms:memory:{tmp_path.name}", tls=section, security={"users": str(users)}) as server:
        attributes = {"TLS_AUTHORITY": str(tmp_path / "ca.pem"), "TLS_CERTIFICATE": client_file}
        with oms.blocking.connect(server.url, attributes) as access_point, access_point.create_producer() as producer:
            assert producer.send(producer.create_message("orders", b"x")).offset == 0
        refuse(lambda: oms.blocking.connect(server.url, {"TLS": True}), 10000)


def refuse(connect: Callable[[], oms.blocking.AccessPoint], code: int) -> None:
    with pytest.raises(OMSRuntimeException) as caught, connect() as access_point:
        access_point.create_producer().start()
    assert caught.value.code == code


def test_a_key_is_not_sent_in_the_clear(monkeypatch: pytest.MonkeyPatch, unused_port: int) -> None:
    monkeypatch.setattr("openmessaging.transport.credentials.is_loopback", lambda _: False)
    refuse(lambda: oms.blocking.connect(f"oms:oms://alice@127.0.0.1:{unused_port}/x", {"ACCOUNT_KEY": "secret"}), 1418)
