from collections.abc import Iterator

import pytest

from tests.app.measuring.fixture import measured_processes as measured_processes


@pytest.fixture(scope="module")
def django_project(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Django, once in this process, with two databases."""
    import django
    from django.conf import settings
    from django.core.management import call_command
    from django.db import connections

    if not settings.configured:
        folder, engine = tmp_path_factory.mktemp("django"), "django.db.backends.sqlite3"
        databases = {
            name: {"ENGINE": engine, "NAME": f"{folder}/{name}.db", "OPTIONS": {"timeout": 30}}
            for name in ("default", "other")
        }
        # Django 5.0 reads the secret key when it reports an error.
        settings.configure(INSTALLED_APPS=["openmessaging.app.outbox.django"], DATABASES=databases, SECRET_KEY="test")
        django.setup()
        for name in databases:
            call_command("migrate", database=name, verbosity=0)
    yield
    connections.close_all()
