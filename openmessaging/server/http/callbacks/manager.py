"""The lifecycle of callbacks: registration with a handshake, resumption at startup, pausing and removal."""

from __future__ import annotations

import asyncio
import re
import secrets
from collections import Counter
from collections.abc import Callable, Iterable, Sequence

import msgspec

from openmessaging.endpoint.exposition import OTHERS, Counters, Family, labels
from openmessaging.endpoint.spi import Driver
from openmessaging.model.driver.settings import GroupConfig
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.model.message import VERSION
from openmessaging.model.spi import SubscriptionSpec
from openmessaging.server.config import CallbacksSection
from openmessaging.server.host import Host
from openmessaging.server.http.callbacks.addresses import FIELD, Rules
from openmessaging.server.http.callbacks.delivery import Callback, History, signed
from openmessaging.server.http.callbacks.registry import Registration, Registry
from openmessaging.server.http.callbacks.transport import CallbackClient, Resolve, resolve

CHALLENGE = "x-oms-challenge"
MIN_SECRET = 32


class Callbacks:
    """The callbacks of a store.

    Args:
        driver: the store's driver, without permission checks.
        config: the `[callbacks]` section.
        driver_of: returns the guarded driver for a user name; raises if the user no longer exists.
        resolve: resolves a host name.
    """

    def __init__(
        self, driver: Driver, config: CallbacksSection, driver_of: Callable[[str], Driver], resolve: Resolve = resolve
    ) -> None:
        self._config = config
        self._driver_of = driver_of
        self._keys = {key.id: key.secret for key in config.keys}
        rules = rules_of(config)
        self._poster = CallbackClient(rules, config.timeout, config.concurrency, resolve)
        self._registry = Registry(driver, self._keys)
        self._slots = asyncio.Semaphore(config.concurrency)
        self._running: dict[str, Callback] = {}
        self._posts = Counters()
        self._changing = asyncio.Lock()

    @property
    def running(self) -> Sequence[Callback]:
        """All registered callbacks, including paused ones."""
        return list(self._running.values())

    def find(self, queue: str, group: str) -> Callback:
        """Return a group's callback. Raises OMSDestinationException (`Code.DESTINATION_NOT_FOUND`)."""
        found = self._running.get(f"{group}/{queue}")
        if found is None:
            raise error(
                Code.DESTINATION_NOT_FOUND, f"the group {group} of {queue} has no callback", next_step="PUT one"
            )
        return found

    async def start(self) -> None:
        """Resume the stored registrations."""
        for registration in await self._registry.load():
            self._begin(registration)

    async def register(self, registration: Registration) -> None:
        """Verify the URL, create a missing group, store the registration and start posting, in place of any other.

        Raises OMSRuntimeException (`Code.BAD_PARAMETER`) for an invalid URL or a failed handshake; OMSSecurityException
        (`Code.FORBIDDEN`) for a forbidden URL; `Code.UNAUTHORIZED` for a user known only by an external token;
        `Code.MAXIMUM_OF_TOPICS_REACHED` if there are too many callbacks.
        """
        self._poster.rules.target(registration.url)
        driver = self._driver_of(registration.user)
        if registration.key not in self._running and len(self._running) >= self._config.maximum:
            reason = f"there are {len(self._running)} callbacks already"
            raise error(Code.MAXIMUM_OF_TOPICS_REACHED, reason, next_step="Stop one first")
        await self._handshake(registration)
        # Only now, since the group of a refused callback would keep the queue's messages for good.
        await (await driver.subscribe(SubscriptionSpec(registration.queue, registration.group, GroupConfig()))).close()
        async with self._changing:
            await self._registry.put(registration)
            await self._replace(registration)

    async def pause(self, queue: str, group: str, paused: bool) -> None:
        """Pause or resume durably. Resuming ends any back-off.

        Raises OMSDestinationException (`Code.DESTINATION_NOT_FOUND`).
        """
        async with self._changing:
            registration = msgspec.structs.replace(self.find(queue, group).registration, paused=paused)
            await self._registry.put(registration)
            await self._replace(registration)

    async def stop(self, queue: str, group: str) -> bool:
        """Remove a group's callback; return False if there was none."""
        async with self._changing:
            key = f"{group}/{queue}"
            if key not in self._running:
                return False
            await self._registry.remove(key)
            await self._end(key)
            return True

    async def _handshake(self, registration: Registration) -> None:
        challenge = secrets.token_urlsafe(32)
        part = [("x-oms-version", VERSION), (CHALLENGE, challenge)]
        try:
            answer = await self._poster.post(registration.url, signed(self._keys, registration, part, b""), b"")
        except OMSRuntimeException as failure:
            if failure.code == Code.FORBIDDEN:
                raise
            raise _handshake_failed(failure.reason) from failure
        if not answer.good:
            raise _handshake_failed(f"it answered {answer.status}")
        if not secrets.compare_digest(answer.body.strip(), challenge.encode()):
            raise _handshake_failed("its answer is not the challenge")

    async def _replace(self, registration: Registration) -> None:
        """Start a callback in place of the group's current one, if any."""
        before = self._running.get(registration.key)
        await self._end(registration.key)
        self._begin(registration, before.history if before else None)

    def _begin(self, registration: Registration, history: History | None = None) -> None:
        config = self._config

        async def gone() -> None:
            await self.stop(registration.queue, registration.group)

        self._running[registration.key] = Callback(
            registration,
            history or History(),
            lambda: self._driver_of(registration.user),
            self._poster,
            self._keys,
            self._slots,
            config.per_callback,
            config.timeout,
            gone,
        )

    async def _end(self, key: str) -> None:
        callback = self._running.pop(key, None)
        if callback is not None:
            await callback.close()

    def families(self, max_series: int) -> Iterable[Family]:
        """Yield the metrics. Callbacks beyond the first `max_series` are summed."""
        states = Counter({"working": 0, "failing": 0, "paused": 0})
        self._posts.only({(key, result) for key in self._running for result in ("taken", "failed")})
        for number, (key, each) in enumerate(self._running.items()):
            registration, history = each.registration, each.history
            states["paused" if registration.paused else "failing" if history.consecutive_failures else "working"] += 1
            named = number < max_series
            queue, group = (registration.queue, registration.group) if named else (OTHERS, OTHERS)
            for result, count in (("taken", history.good), ("failed", history.bad)):
                shown = labels({"queue": queue, "group": group, "result": result})
                self._posts.count((key, result), shown, (count,), shared=not named)
        family = Family("oms_callbacks", "gauge", "Push callbacks")
        for state, count in states.items():
            family.add(count, {"state": state})
        yield family
        help = "Posts of callbacks, by result"
        yield Family("oms_callback_posts_total", "counter", help, list(self._posts.samples(0)))
        yield self._poster.seconds.family("oms_callback_post_seconds", "Time until a post of a callback was answered")

    async def close(self) -> None:
        """Stop posting; registrations stay."""
        running, self._running = list(self._running.values()), {}
        await asyncio.gather(*(callback.close() for callback in running))
        await self._poster.close()


def _handshake_failed(reason: str) -> OMSRuntimeException:
    step = f"Answer the handshake with 2xx and the value of {CHALLENGE} as the body"
    return bad_argument(f"the URL failed the handshake: {reason}", next_step=step, field=FIELD)


def rules_of(config: CallbacksSection) -> Rules:
    """Validate the configuration and build the allowlist. Raises OMSRuntimeException (`Code.BAD_PARAMETER`)."""
    try:
        rules = Rules(config.hosts, config.networks, config.plain_http)
    except ValueError as cause:
        raise bad_argument(f"callbacks: {cause}", field="callbacks.hosts") from cause
    names = [key.id for key in config.keys]
    if config.hosts and not names:
        step = "Add [[callbacks.keys]] with id and secret, so that receivers know who calls"
        raise bad_argument(
            "callbacks.keys: hosts are allowed, but no signing key is set", next_step=step, field="callbacks.keys"
        )
    for key in config.keys:
        if not re.fullmatch(r"[A-Za-z0-9_-]+", key.id) or names.count(key.id) > 1:
            raise bad_argument(f"callbacks.keys: {key.id!r} is an invalid or duplicate id", field="callbacks.keys")
        if len(key.secret) < MIN_SECRET:
            step = "Make one: openssl rand -hex 32"
            reason = f"callbacks.keys: the secret of {key.id} has less than {MIN_SECRET} characters"
            raise bad_argument(reason, next_step=step, field="callbacks.keys")
    if min(config.timeout, config.concurrency, config.per_callback, config.maximum) <= 0:
        raise bad_argument("callbacks: times and limits must be above 0", field="callbacks")
    return rules


async def callbacks_of(node: Host) -> Callbacks:
    """Create and start the callbacks of a node."""

    def driver_of(user: str) -> Driver:
        guarded: Driver = node.security.guard(node.driver, node.security.on_behalf(user))
        return guarded

    callbacks = Callbacks(node.driver, node.config.callbacks, driver_of)
    await callbacks.start()
    return callbacks
