"""Whether a running job takes a unique enqueue depends on Django's transaction."""

from tests.drivers.django.test_alias import project as project

ENQUEUES = """
from django.db import connection, transaction
from shop import welcome

unique = welcome.using(unique=True, on_commit=True)
running = unique.enqueue("ann")
connection.cursor().execute("UPDATE openmessaging.job_rows SET state = 'running', leased_until_ms = 1e14")

assert unique.enqueue("ann").id == running.id
with transaction.atomic():
    assert unique.enqueue("ann").id != running.id
"""


def test_only_an_enqueue_in_a_transaction_follows_a_running_job(project):
    project.shell(ENQUEUES)
    assert project.query("SELECT state FROM openmessaging.jobs ORDER BY 1").split() == ["running", "waiting"]
