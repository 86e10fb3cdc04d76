"""Tests in the style of pytest-django."""

import pytest

from openmessaging.django.testing import enqueued, run_jobs
from shop import app, sign_up, welcome


@pytest.mark.parametrize("name", ["ann", "bob"])
@pytest.mark.parametrize("kind", [pytest.param(each, marks=pytest.mark.django_db(transaction=each)) for each in (0, 1)])
def test_a_job_runs_and_is_gone_afterwards(kind, name):
    sign_up.using(job_id="chosen").enqueue(name)
    run_jobs(app)
    assert enqueued(welcome) == [((name,), {})]


def test_an_unmarked_test_cannot_enqueue():
    with pytest.raises(RuntimeError, match="not allowed"):
        welcome.enqueue("ann")
