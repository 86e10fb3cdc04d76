"""The tests of a Django project. Each expects to find no job of another."""

from unittest import skipIf
from unittest.mock import patch

import django
from django.contrib.auth.models import User
from django.db import transaction
from django.test import SimpleTestCase, TestCase, TransactionTestCase

import openmessaging as oms
import shop
from openmessaging.django.testing import enqueued, run_jobs
from shop import app, create, sign_up, welcome, welcome_all

ANN = (("ann",), {})


class Jobs:
    databases = ("default", "lite")

    def setUp(self):
        assert enqueued(welcome) == []
        User.objects.create(username="ann")

    def test_a_job_is_seen_and_run(self):
        with self.assertNumQueries(1):
            handle = welcome.using(job_id="chosen").enqueue("ann")
        assert enqueued(welcome) == [ANN]
        assert handle.job().state == "waiting"

        run_jobs(app)
        assert handle.result() == "Welcome, ann"

    def test_a_rollback_takes_jobs_and_messages(self):
        with transaction.atomic():
            welcome.using(job_id="chosen").enqueue("ann")
            app.send_sync("names", "cem")
            transaction.set_rollback(True)

        run_jobs(app)
        assert (enqueued(welcome), User.objects.count()) == ([], 1)

    def test_many_jobs_join_the_transaction_that_reads_their_rows(self):
        with transaction.atomic():
            oms.jobs.enqueue_many(welcome.step(name) for name in ("bob", "cem"))
            transaction.set_rollback(True)

        with transaction.atomic():
            User.objects.create(username="bob")
            oms.jobs.enqueue_many(welcome.step(user.username) for user in User.objects.order_by("id").iterator())
        assert sorted(enqueued(welcome)) == [ANN, (("bob",), {})]

    def test_on_commit_joins_too(self):
        with transaction.atomic():
            welcome.using(on_commit=True).enqueue("ann")
            assert enqueued(welcome) == [ANN]

    def test_an_async_view(self):
        assert self.client.get("/").content == b"waiting"
        run_jobs(app)
        assert (enqueued(welcome), User.objects.count()) == ([ANN], 2)

    def test_tasks_that_enqueue(self):
        welcome_all.enqueue()
        run_jobs(app)
        sign_up.enqueue("bob")
        sign_up.enqueue("cem", fails=True)
        run_jobs(app)
        assert enqueued(welcome) == [ANN, (("bob",), {})]

    def test_steps_delays_and_a_database_error(self):
        failing = create.enqueue("ann")
        steps = welcome.step("ann").then(create).enqueue()
        delayed = welcome.using(delay=3600).enqueue("ann")

        run_jobs(app)
        assert [each.job().state for each in (failing, steps, delayed)] == ["failed", "done", "waiting"]
        assert delayed.cancel()

    def test_a_burst_keeps_its_newest_call_that_was_not_rolled_back(self):
        first = shop.index.enqueue(7, "Dr")
        assert shop.index.enqueue(7, "Draft").id == first.id
        with transaction.atomic():
            shop.index.enqueue(7, "Daft")
            transaction.set_rollback(True)
        assert enqueued(shop.index) == [((7, "Draft"), {})]

        run_jobs(app)
        assert first.result() == "Draft"

    def test_the_kit_in_memory(self):
        with oms.testing.SyncTestApp(app) as test:
            assert welcome.using(delay=5).enqueue("ann").result() == "Welcome, ann"
            assert test.enqueued(welcome) == [ANN]
        assert enqueued(welcome) == []

    @skipIf(django.VERSION < (6,), "needs django.tasks")
    def test_django_tasks(self):
        with transaction.atomic():
            shop.count_users.enqueue(0)
            transaction.set_rollback(True)
        result = shop.count_users.enqueue(more=2)
        assert enqueued(shop.count_users) == [((), {"more": 2})]

        run_jobs(shop.count_users.get_backend().app)
        result.refresh()
        assert result.return_value == 3


class RolledBack(Jobs, TestCase):
    pass


class Flushed(Jobs, TransactionTestCase):
    available_apps = ("django.contrib.contenttypes", "django.contrib.auth")

    def test_a_worker_stays_on_the_test_database(self):
        handle = welcome.enqueue("ann")
        app.run_sync(once=True)
        assert handle.result() == "Welcome, ann"

    def test_a_job_is_cancelled_only_after_the_commit(self):
        with transaction.atomic():
            handle = welcome.using(on_commit=True).enqueue("ann")
            with patch.object(app._jobs, "run_connected", side_effect=AssertionError("a pooler may be full")):
                assert handle.job().state == "unknown"
                with self.assertRaisesMessage(oms.OMSRuntimeException, "before its commit"):
                    handle.cancel()

            with transaction.atomic():
                dropped = welcome.enqueue("bob")
                transaction.set_rollback(True)
            assert not dropped.cancel()

        with transaction.atomic():
            assert handle.cancel()

    def test_on_commit_of_another_database(self):
        with transaction.atomic("lite"):
            welcome.using(on_commit="lite").enqueue("ann")
            assert enqueued(welcome) == []
        assert enqueued(welcome) == [ANN]


class WithoutDatabase(SimpleTestCase):
    def test_nothing_reaches_the_real_database(self):
        with self.assertRaisesMessage(AssertionError, "not allowed"):
            welcome.enqueue("ann")
        with self.assertRaisesMessage(oms.OMSRuntimeException, "not a test database"):
            welcome.handle("chosen").cancel()
