"""A proxy before Kafka whose metadata can list no broker, as that of a fenced broker does."""

import asyncio
import contextlib

METADATA, OFFSET_COMMIT, TXN_OFFSET_COMMIT = 3, 8, 28


class Fencing:
    """Relays the listener `FAR` of a test's Kafka. The next request of the kind `fences_at` is lost, and fences it."""

    def __init__(self, kafka):
        self._target, self.port = kafka.between
        self.url = f"oms:kafka://127.0.0.1:{self.port}/local"
        self.is_fenced, self.fences_at = False, None
        self._connections = set()

    async def __aenter__(self):
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", self.port)
        return self

    async def __aexit__(self, *_):
        self._server.close()
        for task in self._connections:
            task.cancel()
        await asyncio.gather(*self._connections, return_exceptions=True)

    async def _serve(self, from_client, to_client):
        self._connections.add(asyncio.current_task())
        asked = set()

        def request(frame):
            kind = int.from_bytes(frame[:2])
            if kind == self.fences_at:
                self.is_fenced, self.fences_at = True, None
                return None
            if kind == METADATA:
                asked.add(frame[4:8])
            return frame

        def response(frame):
            return without_brokers(frame) if self.is_fenced and frame[:4] in asked else frame

        with contextlib.suppress(asyncio.CancelledError):
            from_broker, to_broker = await asyncio.open_connection("127.0.0.1", self._target)
            await asyncio.gather(relay(from_client, to_broker, request), relay(from_broker, to_client, response))


async def relay(reader, writer, change):
    with contextlib.closing(writer), contextlib.suppress(asyncio.IncompleteReadError, ConnectionError):
        while True:
            if frame := change(await reader.readexactly(int.from_bytes(await reader.readexactly(4)))):
                writer.write(len(frame).to_bytes(4) + frame)


def without_brokers(frame):
    """A flexible Metadata response, from version 9, without its one broker."""
    array = 4 + 1 + 4  # after the correlation id, no tags, the throttle time
    if frame[array] == 1:  # its length, plus one
        return frame
    host = array + 1 + 4
    rack = host + frame[host] + 4
    return frame[:array] + b"\x01" + frame[rack + max(frame[rack], 1) + 1 :]
