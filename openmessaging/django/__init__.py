"""A backend for `django.tasks`, which Django has from version 6.

TASKS = {"default": {"BACKEND": "openmessaging.django.backend.Backend", "OPTIONS": {"url": BASE_DIR / "store"}}}

In INSTALLED_APPS, this package adds `manage.py oms_run`. The module `testing` has helpers for tests.
"""
