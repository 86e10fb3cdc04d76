"""An app whose worker runs in a thread of the test, with a job in every state."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import date
from pathlib import Path
from threading import Thread

import openmessaging as oms
from openmessaging.jobs import current_job
from tests.waiting import PATIENCE, until

ORDER = 2**60 + 1
"""More than a number of JavaScript holds."""


class Shop:
    def __init__(self, url, **options):
        app = self.app = oms.App(url, grace=0, **options)
        self.declines = True

        @app.task(name="shop.echo")
        async def echo(*args, **kwargs):
            return [list(args), kwargs]

        @app.task(name="shop.charge", retry=oms.Backoff(max_delivery=1))
        async def charge(order):
            if self.declines:
                raise ValueError("the card was declined")
            return order

        @app.task(name="shop.mail", retry=oms.Backoff(3600, maximum=3600))
        async def mail():
            raise ConnectionError("the mail server is away")

        @app.task(name="shop.report", queue="slow.reports")
        async def report():
            current_job().progress({"pages": 3})
            await asyncio.Event().wait()

        self.echo, self.charge, self.mail, self.report = echo, charge, mail, report
        app.schedule("closing", echo.step("closing"), every=86_400)

    @contextmanager
    def working(self) -> Iterator[Shop]:
        loop = asyncio.new_event_loop()
        thread = Thread(target=loop.run_forever)
        thread.start()
        try:
            asyncio.run_coroutine_threadsafe(self.app.start(), loop).result(PATIENCE)
            try:
                yield self
            finally:
                asyncio.run_coroutine_threadsafe(self.app.stop(), loop).result(PATIENCE)
        finally:
            loop.call_soon_threadsafe(loop.stop)
            thread.join()
            loop.close()

    def fill(self) -> dict[str, str]:
        """The id of a job in each state."""
        handles = {
            "done": self.echo.enqueue(Path("a.pdf"), sizes={(1, 2): date(2026, 1, 31)}),
            "failed": self.charge.enqueue(ORDER),
            "retrying": self.mail.enqueue(),
            "running": self.report.enqueue(),
            "waiting": self.echo.using(delay=3600).enqueue("later"),
            "cancelled": self.echo.using(delay=3600).enqueue("never"),
        }
        assert handles["cancelled"].cancel()
        until(lambda: all(each.job().state == state for state, each in handles.items()))
        until(lambda: handles["running"].job().progress and handles["failed"].job().attempts[0].traceback)
        return {state: each.id for state, each in handles.items()}
