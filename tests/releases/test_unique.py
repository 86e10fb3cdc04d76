"""Senders and workers of 0.5.0 serve a unique enqueue after its commit, once PostgreSQL has today's schema."""

import pytest

from openmessaging.drivers.postgresql import migrations
from openmessaging.runtime.drivers import resolve
from tests.released import FIFTH, since
from tests.releases.shop import PATIENCE
from tests.releases.upgrading import on

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("then", since(FIFTH), indirect=True), on("postgresql")]


@pytest.fixture
def dsn(url, postgresql_server):
    """The application's own address of a database that has today's schema."""
    postgresql_server.execute(migrations.script(resolve(url).options["schema"]), role="oms")
    return url.removeprefix("oms:").partition("?")[0]


def test_a_waiting_job_starts_after_the_commit(release, dsn):
    async def scenario(shop, dsn):
        import psycopg

        unique = shop.echo.using(unique="all")
        async with await psycopg.AsyncConnection.connect(dsn) as connection:
            async with shop.app.sending():
                twin = await unique.aenqueue("twin")
                await unique.using(connection=connection).aenqueue("merged")

            async with shop.app:
                await (await shop.echo.aenqueue("other")).aresult(PATIENCE)
                shop.calls.append("commit")
                await connection.commit()
                await twin.aresult(PATIENCE)
        return shop.calls

    assert release.run(scenario, dsn) == ["other", "commit", "twin"]


@pytest.mark.parametrize(("ends_first", "expected"), [("transaction", ["twin"]), ("job", ["twin", "merged"])])
def test_a_running_job_takes_the_enqueue_unless_it_ends_before_the_commit(release, dsn, ends_first, expected):
    async def scenario(shop, dsn, ends_first):
        import psycopg

        export = shop.export_with_limit(concurrency=2).using(unique="all")
        shop.exports_may_end.clear()

        async with await psycopg.AsyncConnection.connect(dsn) as connection, shop.app:
            twin = await export.aenqueue("acme", "twin")
            await shop.wait_for(twin.id, "running")
            merged = await export.using(connection=connection).aenqueue("acme", "merged")
            assert merged.id == twin.id

            if ends_first == "transaction":
                await connection.commit()
            shop.exports_may_end.set()
            await twin.aresult(PATIENCE)
            await connection.commit()

            # This joins a job that the commit has added, or follows it.
            await (await export.aenqueue("acme", "last")).aresult(PATIENCE)
        return [call.removeprefix("acme ") for call in shop.calls if call != "acme last"]

    assert release.run(scenario, dsn, ends_first) == expected
