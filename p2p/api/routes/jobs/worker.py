"""``/worker/*``: the protocol for external workers. A node's own worker calls the dispatcher directly."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import replace
from typing import Annotated, Any, cast

from aiohttp import web
from pydantic import Field

from config import json_text
from coordination.errors import InvalidInput, Refused
from coordination.jobs import features
from coordination.jobs.field_types import Number, ShortWord, StrictModel, Text, Whole
from coordination.jobs.validation import validated
from coordination.leader.attempts.heartbeats import Beat
from coordination.leader.term.leases import ActivityReport, StopNotice
from coordination.leader.term.rounds import WorkerCapacity
from coordination.queue.commands import AttemptDone, Began
from coordination.scheduling.fit import GpuOffer, Offer
from p2p.api.routes.jobs.worker_responses import Claimed, ClaimedJob, Finished, FinishedMany, FinishedOne, Heard, Order
from p2p.api.server.bodies import as_object, read_as
from p2p.api.server.context import answer, context
from p2p.api.server.errors import ProblemError
from p2p.api.server.operation import Json, Link, operation
from p2p.api.server.policy import NODE, Policy, Routes
from p2p.api.server.relay import listens
from p2p.job_folder.small_files import MAX_CHECKPOINT_BYTES, MAX_PROGRESS_BYTES, MAX_RESULT_BYTES

routes = Routes()

MAX_ITEMS = 10_000
JobId = Annotated[str, Field(min_length=1, max_length=64, pattern="^[^\\x00]*$")]  # `Text` would run Python for each
Attempt = Annotated[Whole, Field(ge=1, le=1 << 31)]
StartedAt = Annotated[
    Number | None, Field(ge=0, le=32_503_680_000, description="start time of the process, unix seconds")
]


class Gpu(StrictModel):
    """A GPU that a worker offers."""

    uuid: Annotated[Text, Field(min_length=1, max_length=100)] = Field(description="GPU id for CUDA_VISIBLE_DEVICES")
    model: Annotated[Text, Field(max_length=200)] = Field(
        "", description="model name, matched against requires.gpu_model"
    )
    memory_mb: Whole = Field(0, ge=0, le=10_000_000, description="total memory")
    memory_free_mb: Whole | None = Field(None, ge=0, le=10_000_000, description="free memory; null: all of it")
    share_free: Number = Field(1.0, ge=0, le=1, description="the fraction that no job uses")
    compute_capability: Annotated[str, Field(pattern=r"^\d{1,2}\.\d{1,2}$")] = Field(
        "0.0", description='CUDA compute capability, such as "8.0"'
    )


class RoomBody(StrictModel):
    """The resources that a worker offers."""

    cpus: Number = Field(0.0, ge=0, le=100_000, description="cores")
    memory_mb: Whole = Field(0, ge=0, le=1_000_000_000, description="memory")
    disk_mb: Whole = Field(0, ge=0, le=1_000_000_000_000, description="space on the data disk")
    gpus: list[Gpu] = Field(default_factory=list, max_length=64, description="the worker's healthy GPUs")
    labels: dict[ShortWord, Annotated[str, Field(max_length=200)]] = Field(
        default_factory=dict, max_length=64, description="labels to match against requires.labels"
    )

    def offer(self, node: str) -> Offer:
        gpus = tuple(
            GpuOffer(
                uuid=gpu.uuid,
                model=gpu.model,
                memory_mb=gpu.memory_mb,
                memory_free_mb=gpu.memory_mb if gpu.memory_free_mb is None else gpu.memory_free_mb,
                share_free=gpu.share_free,
                compute_capability=gpu.compute_capability,
            )
            for gpu in self.gpus
        )
        return Offer(
            node=node, cpus=self.cpus, memory_mb=self.memory_mb, disk_mb=self.disk_mb, gpus=gpus, labels=self.labels
        )


class ClaimBody(StrictModel):
    """A worker's request for jobs."""

    worker: ShortWord = Field(description="the worker's name")
    resources: RoomBody = Field(description="currently free resources")
    capacity: RoomBody | None = Field(None, description="total resources, when no job is running")
    max_jobs: Whole = Field(1, ge=0, le=1_000, description="maximum number of jobs to claim")
    wait_seconds: Number = Field(0.0, ge=0, le=60, description="how long to wait for a job")
    features: list[ShortWord] = Field(
        sorted(features.BASIC),
        max_length=256,
        description="those of the default's features that the worker supports; it gets no job that needs another, and "
        "none that needs a node, such as one with secrets, an image or declared outputs",
    )


class BeatBody(StrictModel):
    """A heartbeat of one attempt."""

    id: JobId = Field(description="the job's id")
    attempt: Attempt = Field(description="attempt number")
    progress: Any = Field(None, description="any JSON value; shown with the job")
    checkpoint: Any = Field(
        None, description="any JSON value; given to the next attempt, unless this one ends with another checkpoint"
    )
    started_at: StartedAt = None
    cpu_seconds: Number | None = Field(
        None,
        ge=0,
        description="CPU time used so far; a job that long has no CPU use or output is stuck",
    )
    output_bytes: Whole | None = Field(None, ge=0, le=1 << 62, description="output written so far")


class HeartbeatBody(StrictModel):
    """A worker's heartbeat, which renews the leases of its jobs."""

    worker: ShortWord = Field(description="the worker's name")
    jobs: list[BeatBody] = Field(max_length=MAX_ITEMS, description="all of the worker's jobs")
    first: bool = Field(False, description="whether the worker has just started, and has only these jobs")


class CompleteBody(StrictModel):
    """An attempt that succeeded."""

    id: JobId = Field(description="the job's id")
    attempt: Attempt = Field(description="attempt number")
    worker: ShortWord = Field(description="the worker's name")
    result: Any = Field(None, description="any JSON value; kept with the job")
    started_at: StartedAt = None
    exit_code: Whole = Field(0, ge=0, le=0, description="exit code of the process")

    def done(self) -> AttemptDone:
        """Raises InvalidInput."""
        result, started_ms = _json_bytes("result", self.result, MAX_RESULT_BYTES), _ms(self.started_at)
        return AttemptDone(self.id, self.attempt, self.worker, True, result, None, 0, True, started_ms, "exit")


class FailBody(StrictModel):
    """An attempt that failed."""

    id: JobId = Field(description="the job's id")
    attempt: Attempt = Field(description="attempt number")
    worker: ShortWord = Field(description="the worker's name")
    error: Annotated[str, Field(min_length=1, max_length=20_000)] = Field(description="human-readable error")
    exit_code: Annotated[Whole, Field(ge=-255, le=255)] | None = Field(
        None, description="exit code of the process, or the negated number of the signal that killed it"
    )
    retryable: bool = Field(True, description="whether the job may be retried")
    started_at: StartedAt = None
    cause: Annotated[str, Field(pattern=r"^[a-z_]{1,40}$")] = Field("exit", description="machine-readable cause")
    gpu_memory_mb: Whole = Field(
        0, ge=0, le=10_000_000, description="memory of the attempt's smallest GPU; 0 if it had none"
    )
    checkpoint: Any = Field(None, description="any JSON value; given to the next attempt")

    def done(self) -> AttemptDone:
        """Raises InvalidInput."""
        return AttemptDone(
            id=self.id,
            attempt=self.attempt,
            worker=self.worker,
            ok=False,
            result=None,
            error=self.error,
            exit_code=self.exit_code,
            retryable=self.retryable,
            started_ms=_ms(self.started_at),
            cause=self.cause,
            gpu_memory_mb=self.gpu_memory_mb,
            checkpoint=_json_bytes("checkpoint", self.checkpoint, MAX_CHECKPOINT_BYTES),
        )


class Completions(StrictModel):
    """Several attempts that succeeded."""

    items: list[CompleteBody] = Field(
        min_length=1, max_length=MAX_ITEMS, description="the reports; each gets its own status"
    )


class Failures(StrictModel):
    """Several attempts that failed."""

    items: list[FailBody] = Field(
        min_length=1, max_length=MAX_ITEMS, description="the reports; each gets its own status"
    )


def _json_bytes(name: str, value: Any, limit: int) -> bytes | None:
    if value is None:
        return None
    try:
        encoded = json_text.compact(value)
        if b"N" in encoded or b"null" in encoded:  # it may have been NaN
            encoded = json.dumps(value, separators=(",", ":"), allow_nan=False).encode("ascii")
        elif b'"' in encoded:  # it may have been bytes, which only this call rejects
            json.dumps(value)
    except (TypeError, ValueError) as error:
        raise InvalidInput(name, f"is not JSON: {error}") from None
    if len(encoded) > limit:
        raise InvalidInput(name, f"is at most {limit} bytes; this is {len(encoded)}")
    return encoded


def _ms(seconds: float | None) -> int:
    return round(seconds * 1000) if seconds is not None else 0


@routes.post("/worker/claim", Policy(NODE, extra_seconds=60.0, held=True, lenient_json=True))  # a long poll
@operation(
    "claim",
    body=ClaimBody,
    example={"worker": "w1", "resources": {"cpus": 4, "memory_mb": 8000}, "max_jobs": 2, "wait_seconds": 0.1},
    links=(Link(to="getJob", parameters={"id": "$response.body#/jobs/0/id"}),),
)
async def claim(request: web.Request, body: ClaimBody) -> Json[Claimed]:
    """Claims jobs for a worker. Responds as soon as there is a job to run or cancel, or after `wait_seconds`."""
    dispatcher = context(request).dispatcher
    supported = frozenset([*body.features, features.EXTERNAL]) - {features.NODE}
    free = replace(body.resources.offer(body.worker), features=supported)
    total = body.capacity.offer(body.worker) if body.capacity else None
    dispatcher.placement.update_capacity(WorkerCapacity(free, total, body.max_jobs))
    jobs, notices = await dispatcher.placement.claim(
        body.worker, wait_seconds=body.wait_seconds, gone=lambda: not listens(context(request), request)
    )
    claimed = cast(list[ClaimedJob], jobs)  # their keys come from the JSON of their specs
    return answer(request, {"jobs": claimed, "cancel": _shown_notices(notices)})


def _shown_notices(notices: list[StopNotice]) -> list[Order]:
    return [{"id": notice.job, "attempt": notice.attempt, "reason": notice.reason} for notice in notices]


@routes.post("/worker/heartbeat", Policy(NODE, lenient_json=True))
@operation(
    "heartbeat",
    body=HeartbeatBody,
    example={"worker": "w1", "jobs": [{"id": "1m85kfb2b77y6kh4qe0b0", "attempt": 1, "cpu_seconds": 12.5}]},
    beyond={"jobs": "each progress and checkpoint is at most 64 KiB"},
)
async def heartbeat(request: web.Request, body: HeartbeatBody) -> Json[Heard]:
    """Renews the leases of a worker's jobs. A claimed job in the heartbeat becomes running. The worker must kill the
    jobs that the response lists under `cancel` and `stale`. It must send SIGTERM to the preempted attempts under
    `make_way`, and report them as failed with the reason as `cause`. Each job's newest checkpoint is stored about once
    a minute."""
    dispatcher = context(request).dispatcher
    heartbeats = []
    checkpoints = []
    for n, job in enumerate(body.jobs):
        progress = _json_bytes(f"jobs[{n}].progress", job.progress, MAX_PROGRESS_BYTES)
        measured = job.cpu_seconds is not None or job.output_bytes is not None
        activity = ActivityReport(
            job.id,
            job.attempt,
            cpu_seconds=job.cpu_seconds if job.cpu_seconds is not None else -1.0,
            output_bytes=job.output_bytes if job.output_bytes is not None else -1,
            busy=not measured,
            progress=progress,
        )
        heartbeats.append(Beat(activity, _ms(job.started_at) or dispatcher.now_ms()))
        checkpoint = _json_bytes(f"jobs[{n}].checkpoint", job.checkpoint, MAX_CHECKPOINT_BYTES)
        if checkpoint is not None:
            checkpoints.append(Began(job.id, job.attempt, _ms(job.started_at) or dispatcher.now_ms(), checkpoint))
    stale, cancelled = await dispatcher.heartbeats.receive(body.worker, heartbeats, first=body.first)
    dispatcher.heartbeats.end_unlisted(body.worker, heartbeats)
    await dispatcher.heartbeats.keep_some_checkpoints(body.worker, checkpoints)
    response: Heard = {
        "cancel": [attempt.job for attempt in cancelled],
        "stale": [attempt.job for attempt in stale],
    }
    if ended := [StopNotice(*attempt) for attempt in cancelled] + [StopNotice(*attempt, "stale") for attempt in stale]:
        response["attempts"] = _shown_notices(ended)
    if orders := dispatcher.leases.orders(body.worker):
        # A full worker may not claim, so it must also learn of preemptions here.
        response["make_way"] = _shown_notices(orders)
    return answer(request, response)


@routes.post("/worker/complete", Policy(NODE, lenient_json=True))
@operation(
    "complete",
    reads=CompleteBody | Completions,
    example={"worker": "w1", "id": "1m85kfb2b77y6kh4qe0b0", "attempt": 1, "result": {"loss": 0.1}},
    problems=(404, 409),
    beyond={"result": "it is at most 1 MiB"},
)
async def complete(request: web.Request) -> Json[Finished | FinishedMany]:
    """Completes one or more attempts. The body for several is ``{"items": […]}``. A stale attempt gets 409 and changes
    nothing."""
    return await _finish(request, CompleteBody, Completions)


@routes.post("/worker/fail", Policy(NODE, lenient_json=True))
@operation(
    "fail",
    reads=FailBody | Failures,
    example={"worker": "w1", "id": "1m85kfb2b77y6kh4qe0b0", "attempt": 1, "error": "exit code 3", "exit_code": 3},
    problems=(404, 409),
    beyond={"checkpoint": "it is at most 64 KiB"},
)
async def fail(request: web.Request) -> Json[Finished | FinishedMany]:
    """Fails one or more attempts. The body for several is ``{"items": […]}``. A stale attempt gets 409 and changes
    nothing."""
    return await _finish(request, FailBody, Failures)


async def _finish(
    request: web.Request,
    single: type[CompleteBody] | type[FailBody],
    many: type[Completions] | type[Failures],
) -> Json[Finished | FinishedMany]:
    batch, items = await read_as(request, lambda body: _attempts(as_object(body), single, many))
    answers = await context(request).dispatcher.results.finish(items)
    if batch:
        results = [_shown_result(item, refused) for item, refused in zip(items, answers, strict=True)]
        return answer(request, FinishedMany(results=results))
    if answers[0] is not None:
        raise ProblemError(answers[0].status, answers[0].detail, field=answers[0].field)
    return answer(request, Finished(id=items[0].id, attempt=items[0].attempt, status=200))


def _attempts(
    body: dict[str, Any], single: type[CompleteBody] | type[FailBody], many: type[Completions] | type[Failures]
) -> tuple[bool, tuple[AttemptDone, ...]]:
    """Whether the body is a batch, and its attempts. Raises InvalidInput."""
    batch = "items" in body
    reports: Sequence[CompleteBody | FailBody] = validated(many, body).items if batch else [validated(single, body)]
    done: list[AttemptDone] = []
    try:
        for report in reports:
            done.append(report.done())
    except InvalidInput as error:
        raise InvalidInput(f"items[{len(done)}].{error.field}" if batch else error.field, error.detail) from None
    return batch, tuple(done)


def _shown_result(item: AttemptDone, refused: Refused | None) -> FinishedOne:
    shown: FinishedOne = {"id": item.id, "status": refused.status if refused else 200}
    if refused:
        shown["detail"] = refused.detail
    return shown
