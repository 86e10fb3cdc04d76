"""Traces as an operator has them: sender, server and consumer are processes that export over OTLP, each for itself."""

from __future__ import annotations

import gzip
import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from openmessaging.testing.servers import OmsServer

PROGRAM = """
import sys
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor
import openmessaging.blocking as oms
from openmessaging.tracing import instrument, processing

provider = TracerProvider()
provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter()))
instrument(provider)
with oms.connect(sys.argv[2]) as access_point:
    if sys.argv[1] == "send":
        with access_point.create_producer() as producer:
            producer.send(producer.create_message("orders", b"2 pizzas"))
    else:
        with access_point.create_pull_consumer("orders", group="kitchen") as consumer:
            message = consumer.receive(timeout=60)
            with processing(message, provider):
                message.ack()
provider.shutdown()
"""


class Collector:
    """Takes spans as a collector does, and keeps them by the service that sent them."""

    def __init__(self) -> None:
        self.spans: list[tuple[str, Any]] = []
        collector = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["content-length"]))
                if self.headers.get("content-encoding") == "gzip":
                    body = gzip.decompress(body)
                for resource in ExportTraceServiceRequest.FromString(body).resource_spans:
                    names = {each.key: each.value.string_value for each in resource.resource.attributes}
                    for scope in resource.scope_spans:
                        collector.spans += [(names["service.name"], span) for span in scope.spans]
                self.send_response(200)
                self.send_header("content-length", "0")
                self.end_headers()

            def log_message(self, *_: Any) -> None:
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self._thread = threading.Thread(target=self._server.serve_forever, kwargs={"poll_interval": 0.05})
        self._thread.start()
        self.url = f"http://127.0.0.1:{self._server.server_address[1]}"

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()
        self._thread.join()


@pytest.fixture
def collector() -> Iterator[Collector]:
    made = Collector()
    yield made
    made.close()


@pytest.mark.slow
def test_send_store_and_receive_are_one_trace(tmp_path: Path, collector: Collector) -> None:
    def told(service: str) -> dict[str, str]:
        return {"OTEL_EXPORTER_OTLP_ENDPOINT": collector.url, "OTEL_SERVICE_NAME": service}

    with OmsServer(tmp_path, environment=told("broker") | {"OMS_SERVE_TRACING_EXPORTER": "otlp"}) as server:
        for role in ("send", "receive"):
            command = [sys.executable, "-c", PROGRAM, role, server.url]
            subprocess.run(command, env=os.environ | told(role), check=True, timeout=120)
    spans = {(service, span.name): span for service, span in collector.spans}
    sent = spans["send", "send orders"]
    stored = spans["broker", "store orders"]
    handled = spans["receive", "process orders"]
    assert sent.trace_id == stored.trace_id == handled.trace_id
    assert stored.parent_span_id == handled.parent_span_id == sent.span_id
    assert [link.span_id for link in handled.links] == [sent.span_id]
    assert sent.start_time_unix_nano <= stored.start_time_unix_nano <= handled.start_time_unix_nano
