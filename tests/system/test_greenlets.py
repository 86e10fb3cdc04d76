"""Event loops in greenlets, as gevent makes of threads."""

import asyncio

import greenlet

from openmessaging.system.greenlets import PrivateLoop


def test_each_greenlet_sees_only_its_own_loop():
    main, seen = greenlet.getcurrent(), []

    async def work():
        mine = asyncio.get_running_loop(), asyncio.current_task()
        main.switch()
        seen.append((asyncio.get_running_loop(), asyncio.current_task()) == mine)

    def run():
        with PrivateLoop():
            asyncio.run(work())

    first, second = greenlet.greenlet(run), greenlet.greenlet(run)
    for each in (first, second, second, first):
        each.switch()
        assert asyncio._get_running_loop() is None
    assert seen == [True, True]
    assert greenlet.gettrace() is None
