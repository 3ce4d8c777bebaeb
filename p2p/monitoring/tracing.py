"""Exports the traces of finished jobs to an OpenTelemetry collector. Needs the extra ``traces``, so it is imported
lazily.

The leader derives each trace from the job's record (`coordination.reads.trace`), so running jobs take no memory here. A
new leader exports the last 30 s again, in case its predecessor did not. Span ids are deterministic, so that is
harmless.

The export never blocks the queue. It uses one thread and at most 5% of a core, and drops and counts any excess.

A node whose settings name a collector does not start without the extra. If only ``OTEL_EXPORTER_OTLP_ENDPOINT`` names
one, the node starts and exports nothing.
"""

from __future__ import annotations

import logging
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Sequence
from urllib.parse import urlsplit

from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import OTELResourceDetector, Resource
from opentelemetry.sdk.trace import ReadableSpan
from opentelemetry.sdk.trace.export import SpanExportResult
from opentelemetry.sdk.util.instrumentation import InstrumentationScope
from opentelemetry.trace import SpanContext, SpanKind, Status, StatusCode, TraceFlags

from config.settings import TracingSettings
from coordination.events import Event
from coordination.events import EventType as E
from coordination.jobs.records import JobRecord
from coordination.reads import trace

log = logging.getLogger(__name__)

ENDS = frozenset({E.WORK_COMPLETED, E.WORK_FAILED, E.WORK_CANCELLED})
MAX_WAITING = 20_000  # finished jobs; the oldest are dropped beyond this
KEPT_SECONDS = 30.0  # how long a follower remembers finished jobs, in case it becomes the leader
LOOK_SECONDS = 0.5
BATCH_JOBS = 100
SHARE_OF_CORE = 0.05
EXPORT_SECONDS = 5.0
FLUSH_SECONDS = 2.0
# Outcomes of a trace: accepted by the collector, dropped from the backlog, or unreadable or rejected.
ENDINGS = ("sent", "dropped", "failed")
_SAMPLED, _SCOPE = TraceFlags(TraceFlags.SAMPLED), InstrumentationScope("p2p_orchestrator")

Records = Callable[[Sequence[str]], list[JobRecord]]


class TraceExporter:
    """Exports on its own thread while `leads` is true. `records` reads jobs by id, and may block."""

    def __init__(
        self, settings: TracingSettings, node: str, version: str, *, leads: Callable[[], bool], records: Records
    ) -> None:
        assert settings.otlp_endpoint is not None
        logging.getLogger("opentelemetry").setLevel(logging.CRITICAL)  # it would log every failure, with the whole URL
        endpoint = settings.otlp_endpoint.rstrip("/")
        self._host = urlsplit(endpoint).hostname
        self._exporter = OTLPSpanExporter(endpoint=f"{endpoint}/v1/traces", timeout=EXPORT_SECONDS)
        own = {"service.name": "p2p-orchestrator", "service.version": version, "service.instance.id": node}
        # OTEL_SERVICE_NAME and OTEL_RESOURCE_ATTRIBUTES override our own; `create` alone would do the opposite.
        self.resource = Resource.create({**own, **OTELResourceDetector().detect().attributes})
        self._sample = int(settings.sample * (1 << 64))
        self._leads, self._records = leads, records
        self._waiting: deque[tuple[float, str]] = deque()
        self._closing = threading.Event()
        self._failing = False
        self.ends = Counter(dict.fromkeys(ENDINGS, 0))  # the number of traces by outcome
        self._thread = threading.Thread(target=self._run, name="traces", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def on_events(self, batch: list[tuple[int, Event]]) -> None:
        """An EventBus listener."""
        now = time.monotonic()
        for _, event in batch:
            if event.type in ENDS:
                self._waiting.extend((now, job) for job in event.jobs)
        while len(self._waiting) > MAX_WAITING:
            self._waiting.popleft()
            self.ends["dropped"] += self._leads()

    def stop(self) -> None:
        """Exports for at most `FLUSH_SECONDS` more, and stops. Blocks."""
        self._closing.set()
        self._thread.join(FLUSH_SECONDS)
        self._exporter.shutdown()  # type: ignore[no-untyped-call]

    def _run(self) -> None:
        pause = LOOK_SECONDS
        while not self._closing.wait(pause):
            pause = self._export_batch()
        until = time.monotonic() + FLUSH_SECONDS / 2
        while self._waiting and self._leads() and time.monotonic() < until:
            self._export_batch()

    def _export_batch(self) -> float:
        """Exports one batch; returns how many seconds to pause after it."""
        if not self._leads():
            self._drop_older(time.monotonic() - KEPT_SECONDS)
            return LOOK_SECONDS
        jobs = [self._waiting.popleft()[1] for _ in range(min(len(self._waiting), BATCH_JOBS))]
        if not jobs:
            return LOOK_SECONDS
        began = time.thread_time()
        try:
            self._export(self._records(jobs))
        except Exception as error:
            # This thread must survive any error, such as a closing queue or an odd record.
            self.ends["failed"] += len(jobs)
            self._log_failure(type(error).__name__)
        busy = time.thread_time() - began
        return busy / SHARE_OF_CORE if self._waiting else max(busy / SHARE_OF_CORE, LOOK_SECONDS)

    def _drop_older(self, before: float) -> None:
        while self._waiting and self._waiting[0][0] < before:
            self._waiting.popleft()

    def _export(self, records: list[JobRecord]) -> None:
        spans: list[ReadableSpan] = []
        traces = 0
        for record in records:
            start = trace.context_of(record["id"], record["env"])
            if start.sampled and int(start.trace[16:], 16) < self._sample:
                spans += [self._to_otel(start.trace, span) for span in trace.spans_of(record)]
                traces += 1
        if not spans:
            return
        if self._exporter.export(spans) is SpanExportResult.SUCCESS:
            self.ends["sent"] += traces
            if self._failing:
                self._failing = False
                log.warning("traces reach %s again", self._host)
        else:
            self.ends["failed"] += traces
            self._log_failure("it did not take them")

    def _log_failure(self, why: str) -> None:
        if not self._failing and not self._closing.is_set():
            self._failing = True
            log.warning("traces do not reach %s: %s; they are dropped without further warnings", self._host, why)

    def _to_otel(self, trace_id: str, span: trace.TraceSpan) -> ReadableSpan:
        def at(id: str) -> SpanContext:
            return SpanContext(int(trace_id, 16), int(id, 16), is_remote=False, trace_flags=_SAMPLED)

        begin, end = (round(seconds * 1_000) * 1_000_000 for seconds in (span.begin, span.end))
        return ReadableSpan(
            span.name,
            context=at(span.id),
            parent=at(span.parent) if span.parent else None,
            resource=self.resource,
            attributes=dict(span.attributes),
            kind=SpanKind.INTERNAL,
            instrumentation_scope=_SCOPE,
            status=Status(StatusCode.ERROR, span.failed) if span.failed is not None else Status(StatusCode.UNSET),
            start_time=begin,
            end_time=max(begin, end),  # a new leader's clock may be a little behind the last one's
        )
