"""These tests need Django 6. They are not collected if an older Django is installed."""

from importlib.util import find_spec

from tests.app.conftest import django_project as django_project
from tests.app.measuring.fixture import measured_processes as measured_processes

collect_ignore_glob = [] if find_spec("django.tasks") else ["test_*.py"]
