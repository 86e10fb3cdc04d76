import django
from django.contrib.auth.models import User
from django.db import transaction
from django.http import HttpResponse
from django.urls import path

import openmessaging as oms
from openmessaging.jobs import Debounce, Limit

app = oms.App("django://default")


@app.task
def welcome(name: str) -> str:
    return f"Welcome, {User.objects.get(username=name).username}"


@app.task(retry=oms.Backoff(max_delivery=1))
def sign_up(name: str, *, fails: bool = False) -> None:
    with transaction.atomic(durable=True):
        User.objects.create(username=name)
        welcome.enqueue(name)
        if fails:
            raise ValueError(name)


@app.task(retry=oms.Backoff(max_delivery=1))
def create(name: str) -> None:
    User.objects.create(username=name)


@app.task(limit=Limit(key="page", concurrency=1), debounce=Debounce(0.001, key="page"))
def index(page: int, title: str) -> str:
    return title


@app.task
async def welcome_all() -> None:
    async for user in User.objects.all():
        await welcome.aenqueue(user.username)


@app.listener("names")
def on_name(name: str) -> None:
    User.objects.create(username=name)


@app.cron("0 0 29 2 *", skip_if_running=True)
def tidy() -> None: ...


async def view(request):
    handle = await welcome.aenqueue("ann")
    await app.send("names", "bob")
    return HttpResponse((await handle.ajob()).state)


urlpatterns = [path("", view)]

if django.VERSION >= (6,):
    from django.tasks import task

    @task
    def count_users(more):
        return User.objects.count() + more
