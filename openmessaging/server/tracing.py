"""Server-side tracing: a span from the arrival of messages until they are stored.

Only messages with a trace context get a span. With one context the span joins that trace; with several it links to
each.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Any, Literal

import msgspec

from openmessaging.endpoint.spi import Driver
from openmessaging.model.destination import DEFAULT_NAMESPACE
from openmessaging.model.driver.transaction import Settlement
from openmessaging.model.errors import bad_argument
from openmessaging.model.spi import Done, OutgoingBatch, Placement

if TYPE_CHECKING:
    from opentelemetry.context import Context
    from opentelemetry.trace import Span, SpanContext, Tracer

_DEFAULT = f"{DEFAULT_NAMESPACE}://"
_MAX_LINKS = 128
"""The SDK's limit of links per span."""


class TracingSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Spans of the server. Clients create their own, and the trace context of messages is always passed on."""

    exporter: Literal["none", "otlp", "console"] = "none"
    """Where spans are exported. `otlp` sends them to the collector that OpenTelemetry's `OTEL_EXPORTER_OTLP_…`
    variables name, and needs `opentelemetry-sdk` and `opentelemetry-exporter-otlp-proto-http`. `console` prints them to
    standard output as JSON."""
    service_name: str = ""
    """The resource's `service.name`. If empty, the variable `OTEL_SERVICE_NAME` is used, or else `openmessaging`."""


class TracedDriver:
    """A driver wrapper that creates a span for each send."""

    def __init__(self, driver: Driver, tracer: Tracer) -> None:
        from opentelemetry import trace

        from openmessaging.model.trace_context import context_in

        self._trace = trace
        self._context_in = context_in
        self._driver = driver
        self._tracer = tracer

    if not TYPE_CHECKING:  # it is used as a `Driver`, whose names the type checker knows

        def __getattr__(self, name: str) -> Any:
            return getattr(self._driver, name)

    async def send(self, batches: Sequence[OutgoingBatch]) -> list[Placement]:
        """Store all batches or none."""
        with self._within(self._span(batches)):
            return await self._driver.send(batches)

    async def commit(self, batches: Sequence[OutgoingBatch], settlements: Sequence[Settlement]) -> list[Placement]:
        """Store all batches and settle all messages, or do none of it."""
        with self._within(self._span(batches)):
            return await self._driver.commit(batches, settlements)

    def submit(self, batch: OutgoingBatch, done: Done) -> None:
        """Submit one batch; `done` is called when it is durable."""
        self._driver.submit(batch, self._spanned(batch, done))

    def ask(self, batch: OutgoingBatch, done: Done) -> None:
        """Send a request."""
        self._driver.ask(batch, self._spanned(batch, done))

    def _spanned(self, batch: OutgoingBatch, done: Done) -> Done:
        """Start a span and wrap `done` to end it."""
        span = self._span((batch,))
        if span is None:
            return done

        def ended(placement: Placement | None, failure: BaseException | None) -> None:
            if failure is not None:
                span.record_exception(failure)
                span.set_status(self._trace.StatusCode.ERROR, str(failure))
            span.end()
            done(placement, failure)

        return ended

    def send_now(self, batch: OutgoingBatch) -> Placement | None:
        """Store one batch synchronously, unless it needs a span."""
        return None if self._sources((batch,)) else self._driver.send_now(batch)

    def _within(self, span: Span | None) -> AbstractContextManager[object]:
        return nullcontext() if span is None else self._trace.use_span(span, end_on_exit=True)

    def _sources(self, batches: Sequence[OutgoingBatch]) -> list[tuple[Context, SpanContext]]:
        """The contexts that messages carry."""
        found: dict[int, tuple[Context, SpanContext]] = {}
        for outgoing in batches:
            for record in outgoing.batch.decoded()[2]:
                context = self._context_in(record.properties)
                source = self._trace.get_current_span(context).get_span_context()
                if source.is_valid and len(found) < _MAX_LINKS:
                    found.setdefault(source.span_id, (context, source))
        return list(found.values())

    def _span(self, batches: Sequence[OutgoingBatch]) -> Span | None:
        contexts = self._sources(batches)
        if not contexts:
            return None
        queues = {outgoing.destination.removeprefix(_DEFAULT) for outgoing in batches}
        attributes: dict[str, Any] = {
            "messaging.system": "openmessaging",
            "messaging.operation.name": "store",
            "messaging.batch.message_count": sum(outgoing.batch.count for outgoing in batches),
        }
        shown = queues.pop() if len(queues) == 1 else "(several)"
        if not queues:
            attributes["messaging.destination.name"] = shown
        return self._tracer.start_span(
            f"store {shown}",
            contexts[0][0] if len(contexts) == 1 else self._context_in(None),
            self._trace.SpanKind.SERVER,
            attributes,
            [self._trace.Link(source) for _, source in contexts],
        )


class Tracing(msgspec.Struct, frozen=True):
    """The tracer of a server and its shutdown function."""

    tracer: Tracer
    close: Callable[[], object]
    """Exports the remaining spans; blocks until done."""


def opened(section: TracingSection) -> Tracing | None:
    """Set up the configured exporter. Raises OMSRuntimeException (`Code.BAD_PARAMETER`) if its packages are missing."""
    if section.exporter == "none":
        return None
    try:
        from opentelemetry.sdk.resources import Resource
        from opentelemetry.sdk.trace import TracerProvider
        from opentelemetry.sdk.trace.export import BatchSpanProcessor, ConsoleSpanExporter, SpanExporter

        exporter: SpanExporter
        if section.exporter == "otlp":
            from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter

            exporter = OTLPSpanExporter()
        else:
            exporter = ConsoleSpanExporter(out=sys.stdout, formatter=lambda span: span.to_json(indent=None) + "\n")
    except ImportError as cause:
        step = "pip install opentelemetry-sdk opentelemetry-exporter-otlp-proto-http"
        raise bad_argument(f"tracing.exporter: {cause}", next_step=step, field="tracing.exporter") from cause
    resource = Resource.create({"service.name": section.service_name} if section.service_name else {})
    if str(resource.attributes["service.name"]).startswith("unknown_service"):  # the SDK's default
        resource = resource.merge(Resource({"service.name": "openmessaging"}))
    provider = TracerProvider(resource=resource)
    provider.add_span_processor(BatchSpanProcessor(exporter))
    return Tracing(provider.get_tracer("openmessaging.server"), provider.shutdown)
