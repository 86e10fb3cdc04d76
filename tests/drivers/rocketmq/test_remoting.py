"""Questions to brokers over a connection that breaks, and to ones that are not there yet."""

import asyncio
import json

import pytest

from openmessaging.drivers.retries import Retries
from openmessaging.drivers.rocketmq.remoting import Brokers
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.testing.servers import free_port
from tests.waiting import PATIENCE


class Names:
    """A name server that knows a broker after a while: itself. It hangs up after the first answer."""

    def __init__(self) -> None:
        self.port = free_port()
        self.asked: list[int] = []

    async def answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            try:
                frame = await reader.readexactly(int.from_bytes(await reader.readexactly(4), "big"))
            except asyncio.IncompleteReadError:
                writer.close()  # the server waits for that
                return
            size = int.from_bytes(frame[:4], "big")
            asked = json.loads(frame[4 : 4 + size])
            self.asked.append(asked["code"])
            known = f'{{"brokerAddrTable":{{"a":{{"brokerAddrs":{{0:"127.0.0.1:{self.port}"}},"cluster":"c"}}}}}}'
            body = known.encode() if len(self.asked) > 2 else b"{}"
            code = 17 if asked["code"] == 351 else 0
            header = json.dumps({"code": code, "opaque": asked["opaque"], "remark": "no such topic"}).encode()
            sizes = (4 + len(header) + len(body)).to_bytes(4, "big") + len(header).to_bytes(4, "big")
            writer.write(sizes + header + body)
            if len(self.asked) == 1:
                writer.close()
                return


async def asking() -> None:
    names = Names()
    brokers = Brokers("127.0.0.1", free_port(), [f"127.0.0.1:{names.port}"])  # the first never answers
    with pytest.raises(OMSRuntimeException, match="1503"):
        await brokers.masters()  # nobody is there
    brokers.retries = Retries("rocketmq")
    waiting = asyncio.ensure_future(brokers.masters())
    await asyncio.sleep(0)
    async with await asyncio.start_server(names.answer, "127.0.0.1", names.port):
        assert await asyncio.wait_for(waiting, PATIENCE) == {"a": f"127.0.0.1:{names.port}"}
        with pytest.raises(OMSRuntimeException, match="no such topic") as refused:
            await brokers.ask_broker("a", 351, {"topic": "t"})
        assert refused.value.code == 1404
        assert (await brokers.ask_broker("a", 351, {"topic": "t"}, accept=(17,))).code == 17
        answers = await asyncio.gather(*(brokers.ask_all(26, {}) for _ in range(10)))
        assert len(answers) == 10
        brokers.close()


def test_who_is_away_is_asked_again() -> None:
    asyncio.run(asking())
