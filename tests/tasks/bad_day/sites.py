"""The servers of a bad day, and the ways in which they fail."""

import asyncio
from contextlib import AbstractContextManager, ExitStack

from openmessaging.chaos.proxy import Proxy
from openmessaging.model.arguments.url_options import with_options
from openmessaging.testing.servers import SETUPS, Cluster, Rabbitmq, Redis

OUTAGE = 10.0
"""Seconds for which a broker that cannot be restarted is taken away instead."""


class _RoomyRabbitmq(Rabbitmq):
    """A RabbitMQ node with 1 GB of memory, because a memory alarm would stop the workers that use streams.

    RabbitMQ keeps its Raft logs in memory until their files are full, and each read of a stream adds an entry.
    """

    configuration = Rabbitmq.configuration.replace("400MiB", "1GiB")


class Site(AbstractContextManager):
    """A broker, and a Redis for the state URL if one is wanted. Clients reach them through proxies that can be cut.

    A cluster has no proxy, because its clients would go around it.
    """

    def __init__(self, name, options, *, has_state_url):
        self._broker = _RoomyRabbitmq() if name == "rabbitmq" else SETUPS[name]()
        self._options = options
        self._state = Redis() if has_state_url else None
        self._broker_proxy = None
        self._state_proxies = {}
        self._stack = ExitStack()

    def __enter__(self):
        with ExitStack() as stack:
            stack.enter_context(self._broker)
            if not isinstance(self._broker, Cluster):
                self._broker_proxy = stack.enter_context(Proxy("127.0.0.1", *self._broker.between))
            if self._state is not None:
                stack.enter_context(self._state)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *raised):
        return self._stack.__exit__(*raised)

    @property
    def has_state_url(self):
        return self._state is not None

    def connection_of(self, client):
        """Return the arguments of `Shop` for a new client, which gets a proxy of its own to the state URL."""
        url = self._broker.url
        if self._broker_proxy is not None:
            url = url.replace(f":{self._broker.port}", f":{self._broker_proxy.port}")

        state_url = None
        if self._state is not None:
            proxy = self._stack.enter_context(Proxy("127.0.0.1", self._state.port))
            self._state_proxies[client] = proxy
            state_url = f"redis://127.0.0.1:{proxy.port}"

        return {"url": with_options(url, self._options), "attributes": self._broker.attributes, "state_url": state_url}

    def cut(self):
        """Break the connections of all workers and senders."""
        for proxy in filter(None, [self._broker_proxy, *self._state_proxies.values()]):
            proxy.cut()

    async def isolate(self, client, seconds):
        """Keep one client from the state URL."""
        await _refuse(self._state_proxies[client], seconds)

    async def restart(self):
        """Kill the broker and start it again. The nodes of a cluster are stopped and started one after another."""
        if isinstance(self._broker, Cluster):
            for node in self._broker.nodes:
                await asyncio.to_thread(node.stop)
                await asyncio.to_thread(self._broker.start)
        elif self._broker.restarts_under_load:
            await asyncio.to_thread(self._broker.restart)
        else:
            await _refuse(self._broker_proxy, OUTAGE)


async def _refuse(proxy, seconds):
    proxy.refuse()
    await asyncio.sleep(seconds)
    proxy.accept()
