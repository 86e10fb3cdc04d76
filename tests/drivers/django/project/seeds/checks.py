from django.test import TestCase

from openmessaging.django.testing import enqueued
from shop import create


class Seeded(TestCase):
    def test_the_migration_has_enqueued(self):
        assert enqueued(create) == [(("seed",), {})]
