"""The words of Celery, Dramatiq, FastStream, RQ and arq, and the errors that answer them with ours.

None of them is accepted: each has a meaning or a unit of its own there. Type checkers see nothing of this module's
decorators, and correct calls of a hot path never reach it.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Collection, Mapping
from functools import wraps
from typing import Any, Literal, NoReturn, TypeAlias

Owner: TypeAlias = Literal["package", "app", "connection", "producer", "message", "result", "task", "step", "handle"]

_ATTEMPTS = "max_retries retries max_tries max_attempts max_deliver max_delivery"
_PAUSES = "default_retry_delay retry_delay retry_backoff retry_backoff_max retry_jitter min_backoff max_backoff"
_BACKOFF = "oms.Backoff(initial=1, factor=2, maximum=300, jitter=0.1), in seconds"
_SEND = 'app.send_sync("queue", value), or await app.send("queue", value)'
_LISTEN = f'Write @app.listener("queue"), and send to it with {_SEND}'
_TASK = "Write @app.task, and start a job with task.enqueue(…)"
_THEN = "Write task.step(…).then(other_task).enqueue()"
_MANY = "Write oms.jobs.enqueue_many(task.step(x) for x in …), or await oms.jobs.aenqueue_many(…)"
_GROUP = "Write oms.jobs.group(task.step(x) for x in …), with .then(other_task) for a job after all, and .enqueue()"
_ON_FAILURE = "Write task.step(…).on_failure(other_task).enqueue()"
_CRON = 'Write app.schedule(name, task.step(…), cron="0 3 * * *"), or app.add_schedule while the app runs'
_KEEP = "Give the listener keep_results=, and write"
_CHAIN = 'A listener with sends_to="queue" passes its result on; one that returns a list of messages fans out'

KEYWORDS: tuple[tuple[str, str, str], ...] = (
    # Tasks: `unique` is an option of both the task and its send, `job_id` of the send
    (
        "bind pass_context takes_context context",
        "unique",
        "Leave it and its parameter out: call oms.jobs.current_job()",
    ),
    (
        "acks_late reject_on_worker_lost acks_on_failure_or_timeout",
        "unique",
        "Leave it out: a job is acknowledged when it has ended, and runs again if its worker is lost. "
        "To prevent that, give the task at_most_once=True",
    ),
    (
        "ignore_result store_results result_ttl result_expires keep_result track_started",
        "unique",
        "State and result are kept for a day. Give @app.task keep_results=, in seconds, or None",
    ),
    ("queue_name _queue_name routing_key exchange topic subject channel", "unique", "Write queue="),
    ("serializer", "unique", "Leave it out: arguments are JSON, which here keeps dates, decimals, UUIDs and paths"),
    ("link on_success depends_on chain", "unique", _THEN),
    ("link_error on_failure", "unique", _ON_FAILURE),
    ("chord", "unique", _GROUP),
    ("cron every repeat schedule run_every", "unique", _CRON),
    ("name actor_name task_name", "unique", "Write @app.task(name=…)"),
    ("dependencies", "unique", "Call them inside the task: all its arguments come from its sender"),
    (
        "base",
        "unique",
        "Leave it out: @app.middleware wraps every task, and oms.App(url, tasks={…}) has their defaults",
    ),
    ("id task_id _job_id message_id", "job_id", "Write job_id="),
    ("args kwargs", "job_id", "The arguments follow: task.using(…).enqueue(*args, **kwargs)"),
    # Sending: `qos` is an option of a message alone
    ("countdown defer defer_by _defer_by defer_s", "delay", "Write delay=, in seconds"),
    ("eta defer_until _defer_until run_at run_after", "deliver_at", "Write deliver_at=, a datetime"),
    ("expires _expires expiration expire max_age", "ttl", "Write ttl=, in seconds"),
    ("at_front", "priority", "Write priority=10; the default is 5"),
    ("headers meta", "properties", "Write properties="),
    ("args kwargs", "properties", "A dict as the body fills a listener's parameters. For a call, use @app.task"),
    (
        "id task_id job_id _job_id unique",
        "qos",
        "Read the assigned message_id of the result, or use send_once with a key. A task has job_id= and unique=",
    ),
    (
        "cron every repeat schedule",
        "qos",
        "A message is sent once. To repeat it, use app.schedule, or create_schedule of mq.resource_manager()",
    ),
    ("queue_name _queue_name routing_key topic subject channel exchange", "qos", "The queue is the first argument"),
    ("link on_success depends_on", "qos", _CHAIN),
    ("reply_to rpc", "qos", "Use request in place of send, and answer with @app.service"),
    (f"retry retry_policy {_ATTEMPTS}", "qos", "Retries are the listener's: retry=oms.Backoff(max_delivery=3)"),
    ("time_limit soft_time_limit job_timeout", "qos", "The time limit is the listener's: max_processing=, in seconds"),
    ("result_ttl ignore_result", "qos", "The listener keeps results: keep_results=, in seconds"),
    # Listeners and consumers
    (_ATTEMPTS, "retry", "Write retry=oms.Backoff(max_delivery=4), which is the first attempt and 3 retries"),
    (f"{_PAUSES} retry_kwargs retry_policy backoff", "retry", f"Write retry={_BACKOFF}"),
    (
        "autoretry_for dont_autoretry_for retry_when throws on_failure",
        "on_error",
        "Every exception is retried. To give up at once, raise oms.Reject, or write on_error={ValueError: oms.Reject}",
    ),
    ("time_limit soft_time_limit timeout job_timeout", "max_processing", "Write max_processing=, in seconds"),
    ("visibility_timeout ack_wait", "invisible_time", "Write invisible_time=, in seconds"),
    (
        "ignore_result store_results result_ttl keep_result track_started",
        "keep_results",
        "Write keep_results=, in seconds. Without it, neither state nor result is kept",
    ),
    ("max_workers max_jobs workers threads", "concurrency", "Write concurrency="),
    ("prefetch_count prefetch_multiplier", "prefetch", "Write prefetch=, in messages"),
    ("group_id consumer_group durable", "group", "Write group="),
    ("auto_offset_reset", "start", 'Write start="earliest" or start="latest"'),
    (
        "queue_name name actor_name topic subject channel",
        "queue",
        "A listener is identified by its queue, which is the first argument",
    ),
    ("serializer decoder parser", "codec", "Write codec="),
    ("middlewares", "middleware", "Write middleware="),
    ("link on_success", "sends_to", _CHAIN),
    ("priority", "sends_to", "The sender sets it: priority=, from 1 (lowest) to 10"),
    ("bind pass_context", "on_error", "Leave it out: a parameter of type oms.Message or oms.jobs.JobContext is filled"),
    ("dependencies", "on_error", "Give the function a parameter with the default oms.Depends(function)"),
    (
        "acks_late reject_on_worker_lost ack_policy auto_ack no_ack auto_commit",
        "invisible_time",
        "Leave it out: a message is delivered again until it has been handled and acknowledged",
    ),
    # Schedules
    ("schedule crontab minute hour day month weekday day_of_week", "cron", 'Write cron="0 3 * * *"'),
    ("interval run_every seconds minutes hours days", "every", "Write every=, in seconds"),
    ("timezone tz", "zone", 'Write zone="Europe/Berlin"'),
    # Apps and connections
    ("broker broker_url redis_settings connection bootstrap_servers host", "url", "The URL is the first argument"),
    ("username user password", "attributes", 'Write the user into the URL, and attributes={"ACCOUNT_KEY": password}'),
    ("backend result_backend", "lifespan", "Leave it out: the results of tasks are kept with the queues"),
    ("on_startup after_startup on_shutdown after_shutdown", "lifespan", "Write lifespan=, an async context manager"),
    ("include imports", "lifespan", "Call app.include"),
    ("main name", "title", "Write title="),
)
"""Their keywords, a keyword of ours, and the advice for a call that takes ours. The first row that fits counts."""

ATTRIBUTES: dict[Owner, dict[str, str]] = {
    "package": {
        "Celery FastStream Broker Worker": 'Write app = oms.App("./jobs"), and run it with `oms run module:app`',
        "task actor": _TASK,
        "shared_task": "Write @app.task; if the app is in another module, declare the task on an oms.jobs.Module()",
        "subscriber": _LISTEN,
        "current_task get_current_job": "Write oms.jobs.current_job()",
        "crontab": _CRON,
        "APIRouter KafkaRouter RabbitRouter NatsRouter RedisRouter": "Write oms.jobs.Module(), and app.include it",
        "chain pipeline signature": _THEN,
        "chord group": _GROUP,
        "Queue Client Connection": 'Write oms.connect("./jobs"); a queue is created on first use',
    },
    "app": {
        "actor send_task enqueue enqueue_job delay apply_async": _TASK,
        "enqueue_many aenqueue_many": _MANY,
        "subscriber subscribe consumer": _LISTEN,
        "publish": f"Write {_SEND}",
        "periodic_task add_periodic_task": _CRON,
        "include_router autodiscover_tasks": "Declare tasks and listeners on an oms.jobs.Module(), and app.include it",
        "AsyncResult backend fetch_job": "Write task.handle(id), or app.handle(id)",
        "ajob": "Write await app.handle(id).ajob()",
        "control revoke": "Write app.handle(id).cancel(). To pause or limit workers, see `oms group --help`",
        "on_startup after_startup on_shutdown after_shutdown": "Write oms.App(url, lifespan=…)",
        "conf config_from_object": "Settings are arguments of oms.App, @app.task and @app.listener",
        "add_middleware": "Write @app.middleware",
        "worker_main": "Write `oms run module:app`, or app.run_sync()",
        "broker": "The app sends by itself, and its connection is app.access_point",
    },
    "connection": {
        "publish produce put enqueue enqueue_job send_task": 'Write mq.send("queue", body)',
        "subscribe consume get poll listen": 'Loop over mq.receive("queue")',
        "task actor": f"That needs an app, oms.App(url). {_TASK}",
        "subscriber listener": f"That needs an app, oms.App(url). {_LISTEN}",
        "request transaction send_once create_message": "A producer has it: enter mq.create_producer()",
        "create_queue delete_queue purge_queue list_queues create_schedule": "mq.resource_manager() has it",
        "declare_queue queue_declare": "A queue is created on first use, or by mq.resource_manager().create_queue",
        "connect start": "It opens on first use, or with mq.startup()",
        "disconnect stop": "Write mq.close()",
    },
    "producer": {"publish produce send_and_wait": 'Write producer.send("queue", body)'},
    "message": {
        "id task_id job_id": "Write message.message_id",
        "payload value content": "Write message.body for bytes, message.text, or message.json()",
        "decode": "Write message.text, or message.json()",
        "headers": "Your own fields are in message.properties",
        "topic subject channel routing_key queue_name": "Write message.queue",
        "retries attempts job_try redelivered": "Write message.delivery_count, which is 1 the first time",
        "timestamp": "Write message.header.born_timestamp, in ms",
        "correlation_id": "Write message.extension_header.correlation_id",
        "priority": "Write message.extension_header.priority",
        "retry requeue nak": "Write message.nack(delay=seconds); in a listener, raise oms.Retry",
    },
    "task": {
        "delay send kiq defer": "Write task.enqueue(…), or await task.aenqueue(…)",
        "apply_async send_with_options configure schedule": "Write task.using(delay=60).enqueue(…)",
        "delay_on_commit": "Write task.using(on_commit=True).enqueue(…)",
        "s si signature subtask message": "Write task.step(…), and .then(other_task) after it",
        "apply run call fn": "Call the task itself",
        "retry": "Raise oms.Retry(delay=60), or any exception",
        "request update_state": "Write oms.jobs.current_job()",
        "AsyncResult get_result": "Write task.handle(id)",
        "map starmap": _GROUP,
        "chunks batch_defer enqueue_many aenqueue_many": _MANY,
    },
    "step": {
        "delay apply_async run": "Write step.enqueue(), or await step.aenqueue()",
        "link": _THEN,
        "link_error on_error": _ON_FAILURE,
        "set using": "Options come first: task.using(delay=60).step(…)",
    },
    "handle": {
        "task_id job_id message_id": "Write handle.id",
        "get get_result wait wait_result return_value": "Write handle.result(), or await handle.aresult()",
        "ready state status get_status successful failed": "Write handle.job().state",
        "revoke abort": "Write handle.cancel()",
    },
    "result": {
        "id task_id job_id": "Write result.message_id",
        "get get_result result": f"{_KEEP} app.handle(result.message_id).result()",
        "ready state status get_status": f"{_KEEP} app.handle(result.message_id).job()",
        "revoke abort": f"{_KEEP} app.handle(result.message_id).cancel()",
    },
}
"""Their attributes, by the object of ours that they are tried on, with the advice."""

COMMANDS = {
    "worker": "Write `oms run module:app`",
    "beat scheduler cron": "No process is needed: the store sends what `oms schedule` lists",
    "publish produce enqueue call pub": "Write `oms send QUEUE BODY`",
    "tail consume subscribe sub": "Write `oms receive QUEUE --follow` with --peek, or with --group to consume",
    "inspect info stats": "Write `oms group list` for backlogs and consumers, or `oms status` for a server",
    "flower ui events monitor": "Write `oms dashboard --url URL` for a web page, or `oms job list`",
    "server broker start": "Write `oms serve` for a broker, or `oms run module:app` for a worker",
    "purge empty": "Write `oms queue purge QUEUE`",
    "list ls topic topics": "Write `oms queue list`",
    "dlq requeue retry": "Write `oms dead-letter list`, then `oms dead-letter redrive`",
    "suspend pause resume control": "Write `oms group pause`, `oms group resume` or `oms group limit`",
    "result revoke": "Write `oms job show QUEUE ID` or `oms job cancel QUEUE ID`",
    "help": "Write `oms --help`",
    "version": "Write `oms --version`",
}
"""Their commands, with the advice."""

SCHEMES = {
    "sqlite sqla+sqlite db+sqlite filesystem": "A store is a directory, with no database: write `./queues`",
    "db+postgresql sqla+postgresql jdbc:postgresql postgis pgsql psql": "Write `postgresql://user@host/database`",
    "mysql db+mysql sqla+mysql": (
        "Write a directory such as `./queues`, `postgresql://host/database`, or `oms://host` for `oms serve`. "
        "To send with a commit of yours, use the outbox"
    ),
    "sentinel redis+sentinel": "List the Sentinels as hosts: `redis://a:26379,b:26379?master_name=NAME`",
    "confluentkafka": "Write `kafka://host`",
    "rpc cache+memcached": "No result backend is needed: the results of tasks are kept with the queues",
}
"""Schemes of their URLs that are no driver here, with the advice."""


def advice(table: Mapping[str, str], word: str) -> str:
    """The advice for a word in `COMMANDS`, `SCHEMES` or a part of `ATTRIBUTES`; empty if there is none."""
    return next((text for words, text in table.items() if word in words.split()), "")


def keyword_advice(word: str, known: Collection[str]) -> str:
    """What to write for an unknown keyword in a call that takes the `known` ones; empty if nothing is close."""
    for theirs, ours, text in KEYWORDS:
        if ours in known and word in theirs.split():
            return text
    from difflib import get_close_matches

    return "".join(f"Did you mean {near}=?" for near in get_close_matches(word, known, 1, 0.75))


def unknown_keyword(call: str, word: str, known: Collection[str]) -> TypeError:
    """Python's error for an unknown keyword, with the advice or else the known keywords."""
    step = keyword_advice(word, known) or f"It takes {', '.join(known) or 'none'}"
    return TypeError(f"{call}() got an unexpected keyword argument {word!r}. {step}")


def check_keywords(function: Callable[..., Any], given: Collection[str]) -> None:
    """Raise `unknown_keyword` for a name that a function has no parameter for."""
    parameters = inspect.signature(function).parameters
    if all(each.kind is not each.VAR_KEYWORD for each in parameters.values()):
        for word in given:
            if word not in parameters:
                known = [name for name in parameters if name != "self"]
                call = function.__qualname__.removesuffix(".__init__").rpartition(".")[2]  # no private base class
                raise unknown_keyword(call, word, known)


def explains_keywords[F: Callable[..., Any]](function: F) -> F:
    """Decorate a plain function so that its error for an unknown keyword names ours. It adds a frame to the stack."""

    @wraps(function)
    def call(*arguments: Any, **named: Any) -> Any:
        try:
            return function(*arguments, **named)
        except TypeError as failure:
            unexplained = failure
        check_keywords(function, named)
        raise unexplained

    return call  # type: ignore[return-value]


def explains_attributes[T](owner: Owner) -> Callable[[type[T]], type[T]]:
    """Decorate a class so that its AttributeError for one of their words names ours.

    Each word becomes a descriptor, because a `__getattr__` would slow down every lookup on the class. The price is
    that `dir` of the class, though not of an instance, lists the words.
    """

    def decorate(kind: type[T]) -> type[T]:
        for words, text in ATTRIBUTES[owner].items():
            for word in words.split():
                if not hasattr(kind, word):
                    setattr(kind, word, _Missing(word, text))
        kind.__dir__ = _dir  # type: ignore[assignment,method-assign]
        return kind

    return decorate


def missing_from_package(module: str, word: str) -> AttributeError:
    """The error for a module's `__getattr__` to raise."""
    step = advice(ATTRIBUTES["package"], word)
    return AttributeError(f"module {module!r} has no attribute {word!r}{step and f'. {step}'}")


class _Missing:
    """An attribute that is not there. An instance or a subclass may still set it."""

    def __init__(self, word: str, step: str) -> None:
        self._word = word
        self._step = step
        self.__doc__ = f"Not an attribute. {step}."  # for `help`

    def __get__(self, instance: object, kind: type) -> NoReturn:
        text = f"{kind.__name__!r} object has no attribute {self._word!r}. {self._step}"
        raise AttributeError(text, name=self._word)  # without `obj`, Python adds no guess of its own


def _dir(instance: object) -> list[str]:
    names = object.__dir__(instance)
    return [name for name in names if not isinstance(inspect.getattr_static(instance, name, None), _Missing)]
