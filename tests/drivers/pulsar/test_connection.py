"""Pulsar connections, with fake brokers: admin API failover, tokens on redirects, and shutdown."""

import asyncio
import subprocess
import sys
import threading
from unittest.mock import Mock

import pytest

pytest.importorskip("pulsar")

from openmessaging.drivers.pulsar.connection import Address, Connection, check_redirect
from openmessaging.drivers.retries import Retries
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.testing.servers import free_port
from tests.drivers.pulsar.standins import answering
from tests.waiting import PATIENCE, until_async


async def test_the_client_is_not_shut_down_under_a_cancelled_call():
    """A call that is running at shutdown never returns, and aborts the process at exit."""
    connection = Connection(Address(f"127.0.0.1:{free_port()}", "", "public", str))
    client = connection.client = Mock()
    begun, answered = threading.Event(), threading.Event()
    call = asyncio.create_task(connection.call(lambda: (begun.set(), answered.wait(PATIENCE), client.subscribed())))
    await asyncio.to_thread(begun.wait, PATIENCE)
    call.cancel()
    closing = asyncio.create_task(connection.close())
    await asyncio.wait([closing], timeout=0.2)  # the time in which nothing may happen
    answered.set()
    await closing
    await until_async(lambda: client.shutdown.called)
    with pytest.raises(OMSRuntimeException):
        await connection.call(client.create_producer)
    assert [name for name, *_ in client.method_calls] == ["subscribed", "shutdown"]


def test_a_process_that_ends_during_an_outage_is_not_aborted():
    program = f"""if True:
        import asyncio, sys, time
        from openmessaging.drivers.pulsar.connection import Address, Connection

        class SlowToFree:  # as the heap of a large program is
            def __del__(self, sleep=time.sleep):
                sleep(0.3)

        async def main():
            connection = Connection(Address("127.0.0.1:{free_port()}", "", "", str), dict(operation_timeout_seconds=4))
            await asyncio.wait([asyncio.create_task(connection.call(connection.client.subscribe, "t", "g"))], timeout=1)

        sys.kept = SlowToFree()
        asyncio.run(main())
    """
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, timeout=PATIENCE, check=False)
    assert (ended.returncode, ended.stderr) == (0, b"")


async def test_a_request_passes_a_dead_broker_and_waits_for_the_topics_new_owner():
    dead = f"http://127.0.0.1:{free_port()}"
    with answering(
        lambda request, body: (200, {}, [request.command, request.headers["Authorization"], len(body)])
    ) as owner:
        owners = [dead, owner, owner, owner]
        with answering(lambda request, _: (307, {"Location": owners.pop(0) + request.path}, None)) as other:
            connection = Connection(
                Address(dead.removeprefix("http://"), f"{dead},{other}", "public", lambda: "token\n")
            )
            connection.retries = Retries("pulsar", 60.0)
            for method in ("PUT", "POST", "DELETE"):
                assert await connection.admin(method, "persistent/public/default/t", {}) == [method, "Bearer token", 2]
            await connection.close()


async def test_a_write_that_raced_with_the_brokers_own_is_repeated_and_other_errors_are_one_line():
    def unexpected(text):
        for _ in range(2):  # the partition's owner, and the broker that was asked
            text = (
                f"\n --- An unexpected error occurred in the server ---\n\nMessage: {text}\n\nStacktrace:\n\n\tat a.b"
            )
        return 500, {}, {"reason": text}

    raced = unexpected("MetadataStoreException$BadVersionException: Version mismatch, actual=2, expect=1")
    answers = [raced, raced, (200, {}, "stored"), unexpected("the ledger is gone")]
    with answering(lambda *_: answers.pop(0)) as broker:
        connection = Connection(Address(broker.removeprefix("http://"), broker, "public", lambda: "token"))
        connection.retries = Retries("pulsar", 60.0)
        path = "persistent/public/default/t/subscription/g/properties"
        assert await connection.admin("PUT", path, {}) == "stored"
        with pytest.raises(OMSRuntimeException) as raised:
            await connection.admin("PUT", path, {})
        await connection.close()
    assert raised.value.reason == "the ledger is gone"


async def test_the_token_does_not_follow_a_redirect_to_a_login_page():
    asked = []
    with (
        answering(lambda request, _: (asked.append(request.path), (200, {}, None))[1]) as page,
        answering(lambda request, _: (302, {"Location": f"{page}/login?next={request.path}"}, None)) as gateway,
    ):
        connection = Connection(Address(gateway.removeprefix("http://"), gateway, "public", lambda: "token"))
        with pytest.raises(OMSRuntimeException, match="not a broker's admin API"):
            await connection.admin("GET", "namespaces/public")
        await connection.close()
    assert asked == []


@pytest.mark.parametrize(
    ("origin", "target", "may_leave", "followed"),
    [
        ("https://a", "https://b", False, True),
        ("http://a", "http://b", False, True),
        ("https://a", "http://b", True, False),
        ("http://localhost", "http://b", False, False),
        ("http://localhost", "http://b", True, True),
        ("http://a", "file://b", True, False),
    ],
)
def test_a_redirect_is_never_less_protected_than_its_request(origin, target, may_leave, followed):
    path = "/admin/v2/persistent/public/default/a%20b?authoritative=true"
    if followed:
        check_redirect(origin + path, target + path, may_leave=may_leave)
    else:
        with pytest.raises(OMSRuntimeException, match="1418"):
            check_redirect(origin + path, target + path, may_leave=may_leave)
