"""OpenTelemetry tracing from producer to consumer, across processes.

Call `instrument()` once to trace every producer and consumer created afterwards. A message carries its context in the
W3C properties `traceparent` and `tracestate`, which survive retries, delays, routes and dead-lettering; the header
`traceId` holds the trace id. Consumer spans link to their messages. A listener continues its message's trace; work
inside a span of your own, such as a web request, stays in that trace.

The spans of a job name its task, and workers also record metrics of their jobs.

Needs the extra `otel`. Without an SDK nothing is recorded, but contexts are still propagated.

Source: OpenTelemetry semantic conventions for messaging spans; W3C Trace Context.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import cached_property, partial
from typing import Any

from openmessaging.model.destination import DEFAULT_NAMESPACE
from openmessaging.model.errors import bad_argument
from openmessaging.model.jobs.call import job_id_of, task_name_of
from openmessaging.model.message import Message
from openmessaging.runtime.interceptor import (
    ConsumerInterceptor,
    InterceptContext,
    ProducerInterceptor,
    ReceiveInfo,
    Server,
    for_consumers,
    for_producers,
)
from openmessaging.tasks.worker.metrics import BUCKETS
from openmessaging.tasks.worker.report import REPORT, AttemptReport

try:
    from opentelemetry import metrics, propagate, trace
    from opentelemetry.context import Context
    from opentelemetry.metrics import MeterProvider
    from opentelemetry.trace import Link, Span, SpanKind, Status, StatusCode, Tracer, TracerProvider

    from openmessaging.model.trace_context import context_in
except ImportError as cause:
    raise bad_argument(
        "traces need OpenTelemetry", next_step='Install it: pip install "openmessaging[otel]"'
    ) from cause

SYSTEM = "openmessaging"
_SPAN = "openmessaging.tracing"
_GIVEN = "openmessaging.tracing.given"
"""Context key for the names of the injected properties."""
_TASK = "openmessaging.task.name"
_OUTCOME = "openmessaging.job.outcome"
_WAIT = "openmessaging.job.wait.duration"
_RUN = "openmessaging.job.run.duration"


class ProducerTracing(ProducerInterceptor):
    """Records a span for each send and injects its context into the message."""

    def __init__(self, tracer_provider: TracerProvider | None = None, server: Server = None) -> None:
        self._tracer = _tracer(tracer_provider)
        self._server = server

    def pre_send(self, message: Message, context: InterceptContext) -> None:
        """Start a span under the current one, or else under the message's context. An existing context is kept."""
        given = context_of(message)
        source = trace.get_current_span(given).get_span_context()
        span = _start(
            self._tracer,
            f"send {task_name_of(message) or _shown(message.destination)}",
            None if _is_within_span() else given,
            SpanKind.CLIENT if source.is_valid else SpanKind.PRODUCER,
            {**_attributes("send", _shown(message.destination), self._server), **_about(message)},
            [Link(source)] if source.is_valid else (),
        )
        if not source.is_valid:
            source = span.get_span_context()
            carrier: dict[str, str] = {}
            propagate.inject(carrier, trace.set_span_in_context(span))
            message.properties.update(carrier)
            context.attributes[_GIVEN] = tuple(carrier)
        if message.get_header("traceId") is None and source.is_valid:
            message.set_header("traceId", trace.format_trace_id(source.trace_id))
        context.attributes[_SPAN] = span

    def post_send(self, message: Message, context: InterceptContext) -> None:
        """End the span."""
        span: Span = context.attributes[_SPAN]
        if span.is_recording():
            span.set_attributes(_about(message))
        _end(message, context, span)

    def on_error(self, message: Message, context: InterceptContext, error: BaseException) -> None:
        """End the span with an error."""
        span: Span | None = context.attributes.get(_SPAN)  # None if an earlier hook failed
        if span is not None:
            _failed(span, error)
            _end(message, context, span)


class ConsumerTracing(ConsumerInterceptor):
    """A span for each call of a listener or service, and for each receive, with a link to each of its messages."""

    def __init__(
        self,
        tracer_provider: TracerProvider | None = None,
        server: Server = None,
        *,
        meter_provider: MeterProvider | None = None,
    ) -> None:
        self._meter_provider = meter_provider
        self._tracer = _tracer(tracer_provider)
        self._server = server

    def around(self, reception: ReceiveInfo) -> AbstractContextManager[object]:
        """Run the call in a span. A listener's span ignores the span that was current when its consumer was created."""
        called = reception.operation == "receive"
        return _handling(
            self._tracer, reception.operation, reception.messages, reception.group, called=called, server=self._server
        )

    def post_receive(self, message: Message, context: InterceptContext) -> None:
        """Record the outcome and the times, if the message is a job."""
        report: AttemptReport | None = context.attributes.get(REPORT)
        if report is None or not report.outcome:
            return

        found = {_OUTCOME: report.outcome, _WAIT: report.wait_seconds, _RUN: report.run_seconds}
        trace.get_current_span().set_attributes({name: value for name, value in found.items() if value is not None})
        self._job_instruments.record(_shown(message.destination), report)

    def on_error(self, message: Message, context: InterceptContext, error: BaseException) -> None:
        """Record the error on the current span."""
        _failed(trace.get_current_span(), error)
        self.post_receive(message, context)

    @cached_property
    def _job_instruments(self) -> _JobInstruments:
        return _JobInstruments(self._meter_provider)


class _JobInstruments:
    """The metrics of jobs. A job's id would make a series of each job, so only its exemplar leads to it."""

    def __init__(self, provider: MeterProvider | None) -> None:
        meter = metrics.get_meter("openmessaging", meter_provider=provider)
        histogram = partial(meter.create_histogram, unit="s", explicit_bucket_boundaries_advisory=BUCKETS)
        self._attempts = meter.create_counter("openmessaging.job.attempts", "{attempt}", "Attempts that have ended")
        self._waits = histogram(_WAIT, description="Time from when a job is due until its first attempt")
        self._runs = histogram(_RUN, description="Running time of an attempt")

    def record(self, queue: str, report: AttemptReport) -> None:
        attributes = {"messaging.destination.name": queue, _TASK: report.task}
        self._attempts.add(1, {**attributes, _OUTCOME: report.outcome})
        if report.queue_seconds is not None:
            self._waits.record(report.queue_seconds, attributes)
        if report.run_seconds is not None:
            self._runs.record(report.run_seconds, attributes)


def instrument(tracer_provider: TracerProvider | None = None, *, meter_provider: MeterProvider | None = None) -> None:
    """Trace every producer, consumer, service and app that is created from now on. Calling this twice is harmless.

    Args:
        tracer_provider: The provider that receives the spans. Default: the global provider.
        meter_provider: The provider that receives the metrics of jobs. Default: the global provider.
    """
    for_producers[:] = [partial(ProducerTracing, tracer_provider)]
    for_consumers[:] = [partial(ConsumerTracing, tracer_provider, meter_provider=meter_provider)]


def uninstrument() -> None:
    """Undo `instrument` for objects created from now on."""
    for_producers.clear()
    for_consumers.clear()


def processing(
    messages: Message | Sequence[Message], tracer_provider: TracerProvider | None = None
) -> AbstractContextManager[Span]:
    """Trace the handling of messages from a pull consumer: `with processing(message): …`.

    Sends inside the block become its children, and an exception marks it as failed. Its parent is the current span, or
    else the context of a single message.
    """
    several = [messages] if isinstance(messages, Message) else messages
    return _handling(_tracer(tracer_provider), "process", several, None, called=_is_within_span())


def context_of(message: Message) -> Context:
    """Return the trace context that a message carries, or an empty context if it carries none."""
    return context_in(message.record.properties)


@contextmanager
def _handling(
    tracer: Tracer,
    operation: str,
    messages: Sequence[Message],
    group: str | None,
    *,
    called: bool,
    server: Server = None,
) -> Iterator[Span]:
    """A span linked to each message. Its parent is the current span if `called`, or else a single message's context."""
    contexts = [context_of(message) for message in messages]
    sources = [trace.get_current_span(each).get_span_context() for each in contexts]
    links = [
        Link(source, _about(message)) for source, message in zip(sources, messages, strict=True) if source.is_valid
    ]
    queues = {_shown(message.destination) for message in messages}
    attributes = _attributes(operation, queues.pop() if len(queues) == 1 else None, server)
    if group is not None:
        attributes["messaging.consumer.group.name"] = group
    if len(messages) == 1:
        attributes |= _about(messages[0])
    else:
        attributes["messaging.batch.message_count"] = len(messages)
    name = f"{operation} {attributes.get(_TASK) or attributes.get('messaging.destination.name', '(several)')}"
    above = None if called else contexts[0] if len(messages) == 1 else Context()
    kind = SpanKind.CONSUMER if operation == "process" else SpanKind.CLIENT
    with trace.use_span(_start(tracer, name, above, kind, attributes, links), end_on_exit=True) as span:
        yield span


def _start(
    tracer: Tracer, name: str, above: Context | None, kind: SpanKind, attributes: dict[str, Any], links: Sequence[Link]
) -> Span:
    """Start a span. Without an SDK it carries its parent's context, which older versions of the API drop."""
    span = tracer.start_span(name, above, kind, attributes, links)
    if span is trace.INVALID_SPAN:
        return trace.NonRecordingSpan(trace.get_current_span(above).get_span_context())
    return span


def _end(message: Message, context: InterceptContext, span: Span) -> None:
    """End a send span and remove the injected properties, so that resending the message gets a new context."""
    for name in context.attributes.get(_GIVEN, ()):
        message.properties.pop(name, None)
    span.end()


def _is_within_span() -> bool:
    return trace.get_current_span().get_span_context().is_valid


def _tracer(provider: TracerProvider | None) -> Tracer:
    return trace.get_tracer("openmessaging", tracer_provider=provider)


def _shown(queue: str) -> str:
    """A queue's name without the default namespace, as senders write it."""
    return queue.removeprefix(f"{DEFAULT_NAMESPACE}://")


def _attributes(operation: str, queue: str | None, server: Server) -> dict[str, Any]:
    found: dict[str, Any] = {
        "messaging.system": SYSTEM,
        "messaging.operation.name": operation,
        "messaging.operation.type": operation,
    }
    if server is not None:
        found["server.address"], found["server.port"] = server
    if queue is not None:
        found["messaging.destination.name"] = queue
    return found


_HEADERS = {
    "messageId": "messaging.message.id",
    "correlationId": "messaging.message.conversation_id",
    "partition": "messaging.destination.partition.id",
    "offset": "messaging.openmessaging.message.offset",
    "deliveryCount": "messaging.openmessaging.message.delivery_count",
}


def _about(message: Message) -> dict[str, Any]:
    """Span attributes of a message; never its key, its body or the program's own properties."""
    found: dict[str, Any] = {"messaging.message.body.size": len(message.data)}
    for header, attribute in _HEADERS.items():
        value = message.get_header(header)
        if value is not None:
            found[attribute] = str(value) if header == "partition" else value

    if (task := task_name_of(message)) is not None:
        found[_TASK] = task
        found["openmessaging.job.id"] = job_id_of(message)
    return found


def _failed(span: Span, failure: BaseException) -> None:
    code = getattr(failure, "code", None)
    span.set_attribute("error.type", type(failure).__name__ if code is None else str(code))
    span.record_exception(failure)
    span.set_status(Status(StatusCode.ERROR, str(failure)))
