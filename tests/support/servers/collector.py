"""A mock OTLP/HTTP collector that decodes posted spans with OpenTelemetry's own schema."""

from __future__ import annotations

import gzip
import http.server
import threading
from typing import Any, NamedTuple

from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest


class Received(NamedTuple):
    """One span; times are unix seconds."""

    trace: str
    id: str
    parent: str
    name: str
    begin: float
    end: float
    error: str | None
    attributes: dict[str, Any]
    node: str


class Collector:
    """Blocks until `go_on` is set, then responds with the value that `status` had when the request arrived."""

    def __init__(self) -> None:
        self.spans: list[Received] = []
        self.requests = 0
        self.status = 200
        self.go_on = threading.Event()
        self.go_on.set()
        collector = self

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                raw = self.rfile.read(int(self.headers["Content-Length"]))
                assert (self.path, self.headers["Content-Type"]) == ("/v1/traces", "application/x-protobuf")
                if self.headers.get("Content-Encoding") == "gzip":
                    raw = gzip.decompress(raw)
                status = collector.status
                collector.requests += 1
                collector.go_on.wait()
                if status == 200:
                    collector.spans += _decoded(raw)
                self.send_response(status)
                self.send_header("Content-Length", "0")
                self.end_headers()

            def log_message(self, *_: object) -> None:
                pass

        self._server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self._server.server_address[1]}"
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def close(self) -> None:
        self.go_on.set()
        self._server.shutdown()
        self._server.server_close()

    def of_job(self, job: str) -> list[Received]:
        """The spans of a job's traces, ordered by time. Empty until the root span has arrived."""
        roots = [
            span
            for span in self.spans
            if span.attributes.get("p2p.job.id") == job and "p2p.job.kind" in span.attributes
        ]
        traces = {root.trace for root in roots}
        return sorted((span for span in self.spans if span.trace in traces), key=lambda span: (span.begin, -span.end))


def _decoded(raw: bytes) -> list[Received]:
    request = ExportTraceServiceRequest.FromString(raw)
    found = []
    for resource in request.resource_spans:
        told = {pair.key: pair.value.string_value for pair in resource.resource.attributes}
        assert told["service.name"] == "p2p-orchestrator"
        for scope in resource.scope_spans:
            for span in scope.spans:
                found.append(
                    Received(
                        span.trace_id.hex(),
                        span.span_id.hex(),
                        span.parent_span_id.hex(),
                        span.name,
                        span.start_time_unix_nano / 1e9,
                        span.end_time_unix_nano / 1e9,
                        span.status.message if span.status.code == span.status.STATUS_CODE_ERROR else None,
                        {pair.key: _value(pair.value) for pair in span.attributes},
                        told["service.instance.id"],
                    )
                )
    return found


def _value(value: Any) -> Any:
    return getattr(value, value.WhichOneof("value"))
