import json
import os
import sys

import django

if os.environ.get("WITH_PSYCOPG2"):
    sys.modules["psycopg"] = None

SECRET_KEY = "for tests"
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth"]
ROOT_URLCONF = "shop"
DATABASES = {
    "default": json.loads(os.environ["DATABASE"]),
    "lite": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"},
}
TASKS = {
    "default": {
        "BACKEND": "openmessaging.django.backend.Backend",
        "OPTIONS": {"url": "django://default?schema=of_backend", "imports": ["shop"]},
    }
}

if django.VERSION >= (6,):
    INSTALLED_APPS += ["openmessaging.django"]
if os.environ.get("WITH_SEEDS"):
    INSTALLED_APPS += ["seeds"]
