"""A Django site with a login, around DIRECTORY/urls.py. Usage: django_site.py URL DIRECTORY. It prints its port."""

import runpy
import secrets
import sys
from types import SimpleNamespace

import django
from django.conf import settings
from django.core.management import call_command
from django.core.servers.basehttp import run
from django.core.wsgi import get_wsgi_application
from django.urls import include, path

import openmessaging as oms

LOGIN = '<link rel="icon" href="data:,"><form method="post">{% csrf_token %}{{ form }}<button>Log in</button></form>'
urlpatterns = []


def set_up(url, directory):
    loader = ("django.template.loaders.locmem.Loader", {"registration/login.html": LOGIN})
    settings.configure(
        SECRET_KEY=secrets.token_hex(),
        ALLOWED_HOSTS=["127.0.0.1"],
        ROOT_URLCONF=__name__,
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{directory}/site.db"}},
        INSTALLED_APPS=[f"django.contrib.{name}" for name in ("auth", "contenttypes", "sessions")],
        MIDDLEWARE=[
            "django.contrib.sessions.middleware.SessionMiddleware",
            "django.middleware.common.CommonMiddleware",
            "django.middleware.csrf.CsrfViewMiddleware",
            "django.contrib.auth.middleware.AuthenticationMiddleware",
        ],
        TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates", "OPTIONS": {"loaders": [loader]}}],
        PASSWORD_HASHERS=["django.contrib.auth.hashers.MD5PasswordHasher"],
        LOGGING={
            "version": 1,
            "disable_existing_loggers": False,
            "handlers": {
                "audit": {"class": "logging.handlers.WatchedFileHandler", "filename": f"{directory}/audit.log"}
            },
            "loggers": {"openmessaging.audit": {"handlers": ["audit"], "level": "INFO"}},
        },
    )
    django.setup()
    call_command("migrate", verbosity=0)

    from django.contrib.auth.models import User
    from django.contrib.auth.views import LoginView

    for name in ("admin", "support", "customer"):
        User.objects.create_user(name, password=name, is_staff=name != "customer", is_superuser=name == "admin")

    sys.modules["billing"] = SimpleNamespace(app=oms.App(url))
    example = runpy.run_path(f"{directory}/urls.py")["urlpatterns"]
    urlpatterns.extend([path("accounts/login/", LoginView.as_view()), path("staff/", include(example))])


if __name__ == "__main__":
    set_up(*sys.argv[1:])
    run("127.0.0.1", 0, get_wsgi_application(), threading=True, on_bind=lambda port: print(port, flush=True))
