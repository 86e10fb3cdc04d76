"""An MQTT session: a paho client driven by the event loop, with automatic reconnection.

paho reads and writes when the socket is ready; only the blocking connect runs in a thread. A session outlives its
connections, and both sides resend unacknowledged messages after a reconnect.
"""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import Callable, Sequence
from typing import Any

from paho.mqtt.client import Client, MQTTMessage, MQTTv5
from paho.mqtt.enums import CallbackAPIVersion
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.reasoncodes import ReasonCode
from paho.mqtt.subscribeoptions import SubscribeOptions

from openmessaging.drivers.connecting import Servers
from openmessaging.drivers.mqtt.failures import CODES, TOO_LARGE, refused
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.system.attempts import Attempts
from openmessaging.system.loops import selector_loop
from openmessaging.system.supervisor import supervise

CONNECT_TIMEOUT = 5.0
"""The timeout per host for connecting and receiving CONNACK, in seconds."""
KEEP_ALIVE_S = 20
IN_FLIGHT = 1_000
"""The limit of unacknowledged messages in each direction. Brokers may allow fewer."""
MAX_PENDING = 60_000
"""The limit of pending publishes, because packet identifiers wrap at 65,535."""
STABLE_AFTER = 5.0
"""A connection that lasted this many seconds is reopened without a pause."""
_HEADER, _OVERHEAD = 9, 200
"""Packet overhead in bytes beyond topic, properties and payload; and the same plus the standard properties."""
_DENIED = {0x86, 0x87, 0x8C}


class Session:
    """A client session. `expiry_s`: how long it survives without a connection. `persistent`: whether it survives
    `close`."""

    def __init__(
        self,
        servers: Servers,
        client_id: str,
        expiry_s: int,
        on_message: Callable[[MQTTMessage], None],
        persistent: bool = False,
    ) -> None:
        self._servers = servers
        self._loop = selector_loop("MQTT")
        self._expiry_s = expiry_s
        self._persistent = persistent
        self.largest: int | None = None
        """The broker's maximum packet size in bytes."""
        self._take = on_message
        self._connack: asyncio.Future[tuple[ReasonCode, bool]] | None = None
        self._waiting: dict[int, asyncio.Future[Any]] = {}
        self._offline = asyncio.Event()
        self.failure: str | None = None
        """Why there is no connection; None while there is one."""
        self._keeper: asyncio.Task[None] | None = None
        self._filter: str | None = None
        self.on_resume: Callable[[bool], None] = lambda _: None
        """Called after each reconnect with the "session present" flag."""
        self.client = client = Client(
            CallbackAPIVersion.VERSION2, client_id, protocol=MQTTv5, manual_ack=True, reconnect_on_failure=False
        )
        client.connect_timeout = CONNECT_TIMEOUT
        client.max_inflight_messages_set(IN_FLIGHT)
        if servers.tls is not None:
            client.tls_set_context(servers.tls)
        client.on_socket_open = lambda *given: self._soon(self._watch, given[2])
        client.on_socket_close = self._unwatch
        client.on_socket_register_write = lambda *given: self._soon(self._want_write, given[2])
        client.on_socket_unregister_write = lambda *given: self._soon(self._stop_writing, given[2])
        client.on_connect = self._connected
        client.on_disconnect = lambda *given: self._disconnected(given[3])
        client.on_message = lambda *given: self._take(given[2])
        client.on_publish = lambda *given: self._answered(given[2], given[3])
        client.on_subscribe = lambda *given: self._answered(given[2], given[3][0])

    async def open(self) -> None:
        """Connect. Raises OSError when no host can be reached; OMSSecurityException if the login fails."""
        await self._connect(first=True)
        self._keeper = supervise("mqtt-keep-alive", self._keep_alive)

    async def subscribe(self, topic_filter: str) -> None:
        """Subscribe to a topic filter. Raises TimeoutError, or OMSRuntimeException if the broker refuses."""
        self._filter = topic_filter
        _, number = self.client.subscribe(topic_filter, options=SubscribeOptions(qos=1, retainHandling=2))
        assert number is not None
        async with asyncio.timeout(CONNECT_TIMEOUT):
            reason = await self._answer(number)
        if reason.is_failure:
            raise refused(reason, topic_filter)

    def check(self, topic: str, packets: Sequence[tuple[bytes, Any]]) -> None:
        """Check (payload, properties) pairs before publishing.

        Raises `Code.MESSAGE_BODY_TOO_LARGE` for one above the maximum packet size, `Code.STORAGE_SERVICE_BUSY` if too
        many publishes are pending.
        """
        if len(self._waiting) + len(packets) > MAX_PENDING:
            reason = f"{len(packets):,} messages, and {len(self._waiting):,} have no answer yet"
            step = "Send less at once, or see what holds up the broker"
            raise error(Code.STORAGE_SERVICE_BUSY, reason, next_step=step)
        if self.largest is None:
            return
        for payload, properties in packets:
            texts = sum(len(name) + len(value) for name, value in properties.UserProperty)
            if len(payload) + 4 * (texts + len(topic)) + _OVERHEAD <= self.largest:
                continue  # certainly fits; the exact size costs as much as sending
            size = len(payload) + len(topic.encode()) + len(properties.pack()) + _HEADER
            if size > self.largest:
                text = f"{topic}: the message has {size:,} bytes with its properties, the broker takes {self.largest:,}"
                raise error(Code.MESSAGE_BODY_TOO_LARGE, text, next_step=CODES[TOO_LARGE][1], field="data")

    def publish(self, topic: str, payload: bytes, properties: Properties) -> asyncio.Future[ReasonCode]:
        """Publish a checked message. The future gives the PUBACK reason code, and survives reconnects."""
        info = self.client.publish(topic, payload, qos=1, properties=properties)
        return self._answer(info.mid)

    def acknowledge(self, number: int) -> None:
        """Send the PUBACK for a received message."""
        self.client.ack(number, 1)

    async def close(self) -> None:
        """Disconnect. A persistent session stays on the broker until it expires."""
        if self._keeper is not None:
            self._keeper.cancel()
            await asyncio.gather(self._keeper, return_exceptions=True)
        properties = None
        if not self._persistent:
            properties = Properties(PacketTypes.DISCONNECT)  # type: ignore[no-untyped-call]
            properties.SessionExpiryInterval = 0
        self.client.disconnect(properties=properties)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(1):
                await self._offline.wait()

    # ---- connecting ------------------------------------------------------------------------------------------------

    async def _connect(self, first: bool) -> None:
        failure: Exception = ConnectionError("no host was given")
        addresses = self._servers.addresses
        for _ in range(len(addresses)):
            try:
                reason, present = await self._connect_to(*addresses[0], first)
            except OMSRuntimeException:  # OMSTimeOutException is an OSError too
                raise
            except OSError as cause:  # includes TimeoutError
                failure = cause
            else:
                if reason.value in _DENIED:
                    step = "Check the account of the URL and the attribute ACCOUNT_KEY"
                    raise error(Code.UNAUTHORIZED, f"the broker refused the login: {reason}", next_step=step)
                if not reason.is_failure:
                    self.failure = None
                    if not first:
                        await self._resume(present)
                    return
                failure = ConnectionError(f"the broker says: {reason}")
            addresses.append(addresses.pop(0))
        raise failure

    async def _connect_to(self, host: str, port: int, first: bool) -> tuple[ReasonCode, bool]:
        properties = Properties(PacketTypes.CONNECT)  # type: ignore[no-untyped-call]
        properties.SessionExpiryInterval = self._expiry_s
        properties.ReceiveMaximum = IN_FLIGHT
        if self._servers.user or self._servers.key():
            self.client.username_pw_set(self._servers.user, self._servers.key() or None)
        self._connack = self._loop.create_future()
        self._offline.clear()
        async with asyncio.timeout(CONNECT_TIMEOUT):
            await asyncio.to_thread(
                self.client.connect,
                host,
                port,
                KEEP_ALIVE_S,
                clean_start=first and not self._expiry_s,
                properties=properties,
            )
            return await self._connack

    async def _resume(self, present: bool) -> None:
        self.on_resume(present)
        if self._filter is not None:  # Mosquitto 2.0 keeps sessions over a restart, but not their shared subscriptions
            await self.subscribe(self._filter)

    async def _keep_alive(self) -> None:
        """Send keep-alives and reconnect: at once after a stable connection, otherwise with back-off."""
        attempts: Attempts | None = None
        while True:
            since = self._loop.time()
            while not self._offline.is_set():
                self.client.loop_misc()
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(1.0):
                        await self._offline.wait()
            if attempts is None or self._loop.time() - since >= STABLE_AFTER:
                attempts = Attempts(longest=1.0)
            else:
                await attempts.pause()
            try:
                await self._connect(first=False)
            except (OSError, OMSRuntimeException) as cause:
                self.failure = str(cause) or "the broker does not answer"
                self._offline.set()
            except Exception:
                self._offline.set()  # The restarted task must not take a half-open connection for a working one.
                raise

    def _connected(self, client: Client, __: Any, flags: Any, reason: ReasonCode, properties: Any) -> None:
        self.largest = getattr(properties, "MaximumPacketSize", None)
        client._max_inflight_messages = min(getattr(properties, "ReceiveMaximum", IN_FLIGHT), IN_FLIGHT)
        if self._connack is not None and not self._connack.done():
            self._connack.set_result((reason, bool(flags.session_present)))

    def _disconnected(self, reason: ReasonCode) -> None:
        """Handle a disconnect. An oversized message fails, because resending it would close the next connection too."""
        sent = self.client._out_messages
        if reason.value == TOO_LARGE and sent:
            number = max(sent, key=lambda each: len(sent[each].payload))
            del sent[number]
            self._answered(number, reason)
        self.failure = f"the connection was lost: {reason}"
        self._offline.set()

    # ---- the socket ------------------------------------------------------------------------------------------------

    def _soon(self, call: Callable[[Any], None], sock: Any) -> None:
        """Run a socket callback in the loop; paho also calls them from the connecting thread."""
        if not self._loop.is_closed():
            self._loop.call_soon_threadsafe(call, sock)

    def _watch(self, sock: Any) -> None:
        if sock.fileno() >= 0:
            self._loop.add_reader(sock, self._read, sock)

    def _unwatch(self, _: Client, __: Any, sock: Any) -> None:
        if sock.fileno() >= 0:
            self._loop.remove_reader(sock)
            self._loop.remove_writer(sock)

    def _read(self, sock: Any) -> None:
        self.client.loop_read(IN_FLIGHT)
        while isinstance(sock, ssl.SSLSocket) and sock.fileno() >= 0 and sock.pending():
            self.client.loop_read(IN_FLIGHT)  # data buffered by TLS does not make the socket readable

    def _want_write(self, sock: Any) -> None:
        if sock.fileno() >= 0 and self.client.want_write():
            self._loop.add_writer(sock, self.client.loop_write)

    def _stop_writing(self, sock: Any) -> None:
        if sock.fileno() >= 0 and not self.client.want_write():
            self._loop.remove_writer(sock)

    # ---- answers ---------------------------------------------------------------------------------------------------

    def _answer(self, number: int) -> asyncio.Future[Any]:
        future = self._waiting[number] = self._loop.create_future()
        return future

    def _answered(self, number: int, reason: ReasonCode) -> None:
        future = self._waiting.pop(number, None)
        if future is not None and not future.done():
            future.set_result(reason)
