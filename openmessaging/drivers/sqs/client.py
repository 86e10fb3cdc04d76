"""Requests to SQS and SNS. They block, so the event loop makes them through `in_thread`."""

from __future__ import annotations

import asyncio
import contextvars
import os
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from functools import cache
from typing import Any, Self

from openmessaging.drivers.retries import Outage, Retries
from openmessaging.drivers.sqs import limits
from openmessaging.drivers.sqs.failures import is_transient, refused, translating, unless_denied
from openmessaging.drivers.sqs.settings import Settings
from openmessaging.drivers.sqs.url import is_aws
from openmessaging.model.errors import Code, OMSRuntimeException, error, unless_missing
from openmessaging.system.supervisor import detach_thread

Entry = dict[str, Any]
"""An entry of a batch request, without its id."""
Failures = list[OMSRuntimeException | None]
"""The error of each entry, or None if it succeeded."""

_LONGEST_PAUSE = 2.0


def start_thread[T](work: Callable[..., T], *arguments: Any) -> Future[T]:
    """Call a function in a daemon thread of its own.

    A pool would let long polls starve other requests, and Python would wait for them before it exits.
    """
    future: Future[T] = Future()
    future.set_running_or_notify_cancel()
    context = contextvars.copy_context()  # It tells the retries who is waiting.

    def run() -> None:
        try:
            result = context.run(work, *arguments)
        except Exception as failure:
            future.set_exception(failure)
        else:
            future.set_result(result)

    try:
        detach_thread("sqs-request", run)
    except RuntimeError:  # Python starts no thread while it exits, when the last messages are flushed.
        run()
    return future


async def in_thread[T](work: Callable[..., T], *arguments: Any) -> T:
    """Await a blocking function. If this is cancelled, the function still runs to its end."""
    return await asyncio.wrap_future(start_thread(work, *arguments))


class Client:
    """The SDK's clients for SQS and SNS, with retries and our errors. It is thread-safe."""

    def __init__(self, settings: Settings) -> None:
        session = _session_for(settings)
        sqs = _sdk_client(session, "sqs", settings.endpoint, settings)
        self.endpoint: str = sqs.meta.endpoint_url

        # Whoever uses an emulator of SQS must not reach the real SNS.
        sns_endpoint = None if is_aws(self.endpoint) else self.endpoint
        self._services = {"sqs": sqs, "sns": _sdk_client(session, "sns", sns_endpoint, settings)}
        self._retries = Retries("sqs", settings.timeout)
        self._prefix = settings.prefix
        self._is_closed = False
        self.has_sns = settings.uses_sns
        self.is_failing = False
        """Whether a request has had to be repeated since the last successful `ping`."""

    @classmethod
    def connect(cls, settings: Settings) -> Self:
        """Create a client, and try its endpoint and credentials.

        Raises `Code.UNAUTHORIZED` or `Code.CANNOT_BUILD_AN_ACCESS_POINT`.
        """
        with translating("creating a client", "SQS"):
            client = cls(settings)

        try:
            client.ping()
            if client.has_sns and not is_aws(client.endpoint):
                client.has_sns = client.emulates_sns()
        except OMSRuntimeException as failure:
            client.close()
            if failure.code == Code.UNAUTHORIZED:
                raise
            raise error(Code.CANNOT_BUILD_AN_ACCESS_POINT, failure.reason, next_step=failure.next_step) from failure
        return client

    def ping(self) -> None:
        """Raise unless SQS answers and knows the credentials. This needs no right."""
        with unless_missing(), unless_denied():
            self.call("sqs:get_queue_url", retry_for=1.0, QueueName=f"{self._prefix}oms-ping")
        self.is_failing = False

    def emulates_sns(self) -> bool:
        """Return whether an emulator also answers as SNS."""
        try:
            with unless_denied():
                self.call("sns:list_topics", retry_for=0.0)
        except OMSRuntimeException:
            return False
        return True

    def call(self, operation: str, *, retry_for: float | None = None, **parameters: Any) -> dict[str, Any]:
        """Make a request such as `sqs:create_queue`.

        It is repeated after throttling and outages for `retry_for` seconds, by default as `Retries` decides.
        """
        service, _, method = operation.partition(":")
        outage = None

        while True:
            try:
                with translating(_action_of(operation), _subject_of(parameters)):
                    response: dict[str, Any] = getattr(self._services[service], method)(**parameters)
                    return response
            except OMSRuntimeException as failure:
                if not is_transient(failure):
                    raise
                outage = outage or self._retries.begin(retry_for, longest=_LONGEST_PAUSE)
                self._pause(outage, failure)

    def call_batch(self, operation: str, entries: Sequence[Entry], **target: str) -> Failures:
        """Make a batch request of up to ten entries, and repeat those that fail for a transient reason."""
        failures: Failures = [None] * len(entries)
        pending = dict(enumerate(entries))
        outage = self._retries.begin(longest=_LONGEST_PAUSE)

        while pending:
            try:
                failed = self._try_batch(operation, pending, target)
            except OMSRuntimeException as failure:
                failed = dict.fromkeys(pending, failure)

            for index in pending:
                failures[index] = outage.error(failed[index]) if index in failed else None

            pending = _repeatable(pending, failed)
            try:
                if pending:  # A failure that may have taken effect is the one to remember.
                    self._pause(outage, max((failed[index] for index in pending), key=lambda each: each.indefinite))
            except OMSRuntimeException:
                break
        return failures

    def close(self) -> None:
        """Stop repeating requests, and close idle connections. A poll that is under way can still release messages."""
        self._is_closed = True
        for service in self._services.values():
            service.close()

    def _try_batch(
        self, operation: str, entries: dict[int, Entry], target: dict[str, str]
    ) -> dict[int, OMSRuntimeException]:
        member = "PublishBatchRequestEntries" if operation.startswith("sns:") else "Entries"
        numbered = [{"Id": str(index), **entry} for index, entry in entries.items()]
        response = self.call(operation, retry_for=0.0, **target, **{member: numbered})

        action = _action_of(operation)
        subject = _subject_of(target)
        return {
            int(each["Id"]): refused(action, subject, each["Code"], each.get("Message", ""), each["SenderFault"])
            for each in response.get("Failed", ())
        }

    def _pause(self, outage: Outage, failure: OMSRuntimeException) -> None:
        """Wait for the next attempt. Raises the request's error when its time is over, or the client is closed."""
        self.is_failing = True
        pause = outage.next_pause(failure)
        if failure.code == Code.STORAGE_SERVICE_BUSY:  # A quota slows every request without failing any for long.
            self._retries.warn(failure)

        time.sleep(pause)
        if self._is_closed:
            raise outage.error(failure)


def raise_first(failures: Failures) -> None:
    """Raise the first error of a batch, if it has one."""
    for failure in failures:
        if failure is not None:
            raise failure


def _repeatable(entries: dict[int, Entry], failed: dict[int, OMSRuntimeException]) -> dict[int, Entry]:
    """Select the entries to repeat. One that a later entry of its message group has overtaken stays failed."""
    last_stored = {entry.get("MessageGroupId"): index for index, entry in entries.items() if index not in failed}
    last_stored.pop(None, None)

    repeatable = {}
    for index, entry in entries.items():
        is_overtaken = index < last_stored.get(entry.get("MessageGroupId"), -1)
        if index in failed and is_transient(failed[index]) and not is_overtaken:
            repeatable[index] = entry
    return repeatable


def _session_for(settings: Settings) -> Any:
    import boto3  # This takes long enough to belong in the thread.
    import botocore.session

    key_id = settings.key_id
    secret = settings.secret() or None
    if settings.is_local and not settings.profile:  # An emulator takes any key, and a search would ask the network.
        key_id = key_id or os.environ.get("AWS_ACCESS_KEY_ID") or "emulator"
        secret = secret or os.environ.get("AWS_SECRET_ACCESS_KEY") or "emulator"

    core = botocore.session.get_session()
    session = boto3.Session(key_id, secret, botocore_session=core, profile_name=settings.profile)
    core.register_component("data_loader", _shared_loader())
    return session


@cache
def _shared_loader() -> Any:
    """Return one cache of the SDK's service descriptions, which each session would otherwise parse again."""
    from botocore.loaders import create_loader

    return create_loader()


def _sdk_client(session: Any, service: str, endpoint: str | None, settings: Settings) -> Any:
    from botocore.config import Config

    region = settings.region or session.region_name or os.environ.get("AWS_REGION")
    if not region and endpoint is not None and not is_aws(endpoint):
        region = "us-east-1"

    config = Config(
        connect_timeout=5,
        read_timeout=limits.MAX_WAIT + 10,
        max_pool_connections=256,
        retries={"total_max_attempts": 1},  # The SDK's retries would hide that a request may have taken effect.
        proxies={} if settings.is_local else None,
    )
    return session.client(service, region_name=region, endpoint_url=endpoint, verify=settings.authority, config=config)


def _action_of(operation: str) -> str:
    """Return an operation's name in IAM, where a batch needs the right for a single message."""
    service, _, method = operation.removesuffix("_batch").partition(":")
    return f"{service}:{method.title().replace('_', '')}"


def _subject_of(parameters: dict[str, Any]) -> str:
    for name in ("QueueName", "QueueUrl", "TopicArn", "Name"):
        if name in parameters:
            return str(parameters[name]).rpartition("/")[2]
    return "the account"
