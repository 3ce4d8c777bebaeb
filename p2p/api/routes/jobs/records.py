"""``/jobs``: submit jobs, read them, cancel, release and retry them."""

from __future__ import annotations

from aiohttp import web
from pydantic import Field

from config import submitter
from coordination.access.callers import CALLER
from coordination.errors import InvalidInput, Refused
from coordination.jobs.field_types import StrictModel, Text
from coordination.jobs.fields import CHECKED
from coordination.jobs.job import JobSpec
from coordination.jobs.limits import MAX_BATCH_JOBS
from coordination.jobs.records import (
    Found,
    JobList,
    JobPage,
    JobRecords,
    KnownIds,
    NamedJobs,
    Submitted,
    SubmittedBatch,
)
from coordination.jobs.states import FINISHED, JobState
from coordination.jobs.values.stop_signals import StopSignal
from coordination.operations import check_text
from coordination.reads import trace
from coordination.reads.ended_jobs import MARK, mark_of
from coordination.reads.job_list import CURSOR as CURSOR_PATTERN
from coordination.reads.job_list import FIRST, place_of
from coordination.reads.job_names import NameSearch
from coordination.reads.reader import MAX_PAGE
from coordination.responses import AsOf
from p2p.api.routes.jobs.submitted import digest_of, read_jobs
from p2p.api.server import new_fields, owner_filter, ownership
from p2p.api.server.bodies import by_size, ids_in, read_raw
from p2p.api.server.context import answer, context, idempotency_key
from p2p.api.server.errors import problem_of
from p2p.api.server.held_open import seconds_of, until
from p2p.api.server.operation import (
    FRESHNESS,
    KEY,
    KEY_RETURNED,
    WAIT,
    Header,
    Json,
    Link,
    flag,
    fresh,
    integer,
    operation,
    string,
)
from p2p.api.server.policy import MEMBER, VIEWER, Policy, Routes
from p2p.api.server.turns import turn

routes = Routes(tag="jobs")

MAX_TEXT, MOST_IDS = 200, 300
JOB = {"id": ("id of a job, an array, or a run of an array (<array>.<index>)", {"type": "string", "minLength": 1})}
LOCATION = Header("Location", "URL path of the job; absent for a batch", always=False)
USER = Header(
    submitter.HEADER,
    "the submitter, for jobs without a `user`; ignored with a user's token; percent-encoded UTF-8, cut to "
    f"{submitter.MAX_CHARS} characters",
)
FROM_JOB = Header(
    submitter.JOB_HEADER, "any value marks jobs that another job submits, which `GET /job_names?last=1` skips"
)
STATE = string("state", "only jobs in this state", tuple(JobState))
KIND = string("kind", "only jobs of this kind, given by name or alias", more={"x-kind": True})
GROUP = string("group", "only jobs of this group")
WORKER = string("worker", "only jobs whose current or last node is this one")
ARRAY = string("array", "only the runs of this array")
CONTAINS = string(
    "q",
    "case-insensitive text to find in the id, name, kind, group, worker, command or error",
    more={"minLength": 1, "maxLength": MAX_TEXT},
)
LIMIT = integer("limit", "maximum number of jobs; any page may have fewer", least=1, most=MAX_PAGE, default=100)
ENDED_AFTER = string(
    "ended_after",
    "only jobs that finished later, oldest first: unix seconds, or the previous page's `cursor`",
    more={"pattern": MARK},
)
JOBS = string("jobs", "with ended_after: comma-separated job ids; an array's id selects its runs")
PREFIX = string("prefix", "id prefix; by default every id matches", more={"maxLength": MAX_TEXT})
NUMBER = integer("number", "only the job, array or run with this number", least=0, most=1 << 60)
NAME = string("name", "only jobs with exactly this name", more={"minLength": 1, "maxLength": MAX_TEXT})
LAST = flag("last", "only the newest job that neither a job nor a schedule submitted")
ID_LIMIT = integer("limit", "maximum number of ids", least=1, most=100, default=10)
CURSOR = integer("cursor", "the `cursor` of the previous page", least=0, most=1 << 60)
PLACE = string("cursor", "the `cursor` of the previous page", more={"pattern": CURSOR_PATTERN})
FILTERS = {"state": STATE, "kind": KIND, "grp": GROUP, "worker": WORKER}  # by column


class Reason(StrictModel):
    """The reason for a cancellation, release or retry."""

    reason: Text = Field("operator", min_length=1, max_length=500, description="text for the job's history")
    signal: StopSignal | None = Field(None, description="for the program's process group, instead of SIGTERM")


class Batch(StrictModel):
    """Several jobs, accepted or rejected together. A job may depend on an earlier one: `#0` is the first."""

    jobs: list[JobSpec] = Field(min_length=1, max_length=MAX_BATCH_JOBS, description="the jobs, in order")


@routes.post("/jobs", Policy(MEMBER, keyed=True, check=new_fields.check_jobs, audit="response"))
@operation(
    "submit",
    {
        201: fresh("accepted, and stored by a majority of voters", KEY_RETURNED, LOCATION),
        200: fresh("all of these jobs already existed", KEY_RETURNED, LOCATION),
    },
    reads=JobSpec | Batch,
    example={"command": ["python", "train.py"], "requires": {"gpus": 1, "gpu_memory_mb": 16000}, "priority": 60},
    headers=(KEY, USER, FROM_JOB),
    problems=(409, 507),
    links=(
        *(
            Link(to=to, parameters={"id": "$response.body#/id"})
            for to in ("getJob", "cancelJob", "releaseJob", "retryJob", "getLogs")
        ),
        Link(to="getJob", parameters={"id": "$response.body#/ids/0"}),
    ),
    beyond={"(body)": "each job is at most 1 MiB", **CHECKED},
)
async def submit(request: web.Request) -> Json[Submitted | SubmittedBatch]:
    """Submits a job or a batch of jobs. The body of a batch is ``{"jobs": […]}``. Responds with 201 and the ids, or
    with 200 if all of the jobs already existed."""
    operations = context(request).operations
    raw = await read_raw(request)
    key = idempotency_key(request)
    headers = {"Idempotency-Key": key}
    digest = await by_size(raw, lambda: digest_of(raw))
    batch, body = await read_jobs(request)
    try:
        submitted = await operations.submit(
            ownership.own_jobs(context(request), body, batch=batch),
            key=ownership.scoped_key(context(request), key),
            digest=digest,
            batch=batch,
            env=_trace_of(request),
            user=CALLER.get().name,
            indirect=CALLER.get().via == "job" or FROM_JOB.name in request.headers,
        )
    except Exception as error:
        if isinstance(error, Refused) and batch and error.field.startswith("depends_on"):
            error.field = f"jobs[0].{error.field}"  # the queue treats a batch of one as a single job
        raise problem_of(error, key) from error
    created = any(submitted["created"]) if "ids" in submitted else submitted["created"]
    location = {} if "ids" in submitted else {"Location": f"/jobs/{submitted['id']}"}
    return answer(
        request,
        submitted,
        status=201 if created else 200,
        as_of=context(request).as_of(),
        headers={**headers, **location},
    )


def _trace_of(request: web.Request) -> dict[str, str]:
    """The caller's trace, which its jobs continue. A malformed one is ignored (W3C Trace Context)."""
    header = request.headers.get("traceparent", "")
    return {trace.VARIABLE: header.strip()} if trace.parse_traceparent(header) is not None else {}


async def _filters(request: web.Request) -> dict[str, str]:
    """Returns the filter values by column."""
    wanted = {column: value for column, query in FILTERS.items() if (value := query.of(request)) is not None}
    if "kind" in wanted:
        wanted["kind"] = await context(request).dispatcher.definitions.kind_of_jobs(wanted["kind"])
    if (user := owner_filter.of(request)) is not None:
        wanted["user"] = user
    return wanted


@routes.get("/jobs", Policy(VIEWER))
@operation(
    "listJobs",
    fresh(),
    query=(
        STATE,
        KIND,
        GROUP,
        WORKER,
        *owner_filter.QUERY,
        ARRAY,
        CONTAINS,
        LIMIT,
        CURSOR,
        ENDED_AFTER,
        JOBS,
        WAIT,
        *FRESHNESS,
    ),
    problems=(404, 429),
    beyond={
        "q": "it has printable characters only",
        "ended_after": "it is not given together with array, q or cursor",
        "jobs": f"it requires ended_after; there are at most {MOST_IDS} jobs, and all of them exist",
        "wait": "a value other than 0 requires ended_after",
        **owner_filter.CHECKED,
    },
    links=(Link(to="listJobs", parameters={"cursor": "$response.body#/cursor"}),),
)
async def listing(request: web.Request) -> Json[JobPage]:
    """Lists jobs, newest first. With `ended_after`, it lists finished jobs in the order in which they finished, and
    `wait` long-polls for the next one. To continue, pass the response's `cursor` as `ended_after`. No job is missed,
    but one may appear twice."""
    if ENDED_AFTER.of(request) is not None:
        return await _ended(request)
    for needs_it in (JOBS, WAIT):
        if needs_it.of(request) != needs_it.schema.get("default"):
            raise InvalidInput(needs_it.name, "requires ended_after")
    as_of = await context(request).read_point(request)
    text = CONTAINS.of(request)
    if text is not None:
        check_text("q", text, most=MAX_TEXT)
    async with turn(request, LIMIT.of(request)):
        page = await context(request).operations.jobs(
            filters=await _filters(request),
            limit=LIMIT.of(request),
            before=CURSOR.of(request),
            array=ARRAY.of(request),
            text=text,
        )
        return answer(request, {**page, "as_of": as_of}, as_of=as_of)


async def _ended(request: web.Request) -> Json[JobPage]:
    for other in (ARRAY, CONTAINS, CURSOR):
        if other.name in request.query:
            raise InvalidInput("ended_after", f"cannot be combined with {other.name}")
    node_context, limit, filters = context(request), LIMIT.of(request), await _filters(request)
    ids = _ids(JOBS.of(request))
    try:
        after = mark_of(ENDED_AFTER.of(request) or "")
    except ValueError as error:
        raise InvalidInput("ended_after", str(error)) from None

    async def look() -> tuple[JobRecords, AsOf]:
        nonlocal after
        as_of = await node_context.read_point(request)
        while True:
            async with turn(request, limit, line="ended"):
                page = await node_context.operations.ended(after, limit, filters=filters, ids=ids)
            before, after = after, mark_of(page["cursor"] or "")
            if page["jobs"] or after == before:  # an empty page may still advance the cursor
                return page, as_of

    page, as_of = await until(
        request, look, lambda found: bool(found[0]["jobs"]), seconds=seconds_of(request), jobs=ids
    )
    return answer(request, {**page, "as_of": as_of}, as_of=as_of)


def _ids(text: str | None) -> list[str] | None:
    """Parses comma-separated ids. Raises InvalidInput."""
    if text is None:
        return None
    ids = ids_in(text)
    if not 0 < len(ids) <= MOST_IDS:
        raise InvalidInput("jobs", f"must be 1 to {MOST_IDS} ids, separated by commas")
    return ids


@routes.get("/job_list", Policy(VIEWER))
@operation(
    "listForPeople",
    fresh(),
    query=(STATE, KIND, GROUP, *owner_filter.QUERY, LIMIT, PLACE, *FRESHNESS),
    beyond=owner_filter.CHECKED,
    links=(Link(to="listForPeople", parameters={"cursor": "$response.body#/cursor"}),),
)
async def people_list(request: web.Request) -> Json[JobList]:
    """Lists jobs for display, with each array as one row. Running jobs come first, then waiting ones, then finished
    ones, newest first. An array matches `state` if any run is in that state. ``/jobs?array=`` lists the runs."""
    as_of = await context(request).read_point(request)
    cursor = PLACE.of(request)
    try:
        after = place_of(cursor) if cursor is not None else FIRST
    except ValueError as error:
        raise InvalidInput("cursor", str(error)) from None
    async with turn(request, LIMIT.of(request)):
        page = await context(request).operations.job_list(await _filters(request), LIMIT.of(request), after)
        return answer(request, {**page, "as_of": as_of}, as_of=as_of)


@routes.get("/job_ids", Policy(VIEWER))
@operation(
    "listJobIds",
    fresh(),
    query=(PREFIX, NUMBER, *owner_filter.QUERY, ID_LIMIT, *FRESHNESS),
    beyond={"prefix": "it has printable characters only", **owner_filter.CHECKED},
)
async def ids(request: web.Request) -> Json[KnownIds]:
    """Finds jobs and arrays by id prefix or number, newest first. All other endpoints accept only complete ids."""
    as_of = await context(request).read_point(request)
    prefix = PREFIX.of(request) or ""
    if prefix:
        check_text("prefix", prefix, most=MAX_TEXT)
    operations, number, user = context(request).operations, NUMBER.of(request), owner_filter.of(request)
    limit = ID_LIMIT.of(request)
    found = await (operations.ids(prefix, limit, user) if number is None else operations.numbered(number, prefix, user))
    return answer(request, {**found, "as_of": as_of}, as_of=as_of)


@routes.get("/job_names", Policy(VIEWER))
@operation(
    "listJobNames",
    fresh(),
    query=(NAME, LAST, *owner_filter.QUERY, *FRESHNESS),
    beyond={"name": "it has printable characters only, and is not combined with `last`", **owner_filter.CHECKED},
)
async def names(request: web.Request) -> Json[NamedJobs]:
    """Finds jobs and arrays by name among the newest 250,000, not counting their runs. With `name`, it lists the six
    newest, and up to six unfinished ones. Without `name` and `last`, it lists the newest job of each recent name."""
    as_of = await context(request).read_point(request)
    name, last = NAME.of(request), LAST.of(request)
    if name is not None:
        check_text("name", name, most=MAX_TEXT)
        if last:
            raise InvalidInput("name", "cannot be combined with last")
    found = await context(request).operations.named(NameSearch(owner_filter.of(request), name, last))
    return answer(request, {**found, "as_of": as_of}, as_of=as_of)


@routes.get("/jobs/{id}", Policy(VIEWER))
@operation(
    "getJob",
    fresh(),
    query=(WAIT, *FRESHNESS),
    path=JOB,
    problems=(404, 429),
)
async def record(request: web.Request) -> Json[Found]:
    """Returns a job with its history, and why it is pending. `?wait=30` waits up to 30 seconds for the job to
    finish."""
    node_context, id = context(request), request.match_info["id"]

    async def look() -> tuple[Found, AsOf]:
        as_of = await node_context.read_point(request)
        return await node_context.operations.job(id), as_of

    def has_ended(found: tuple[Found, AsOf]) -> bool:
        return found[0]["state"] in FINISHED

    async def may_have_ended(found: tuple[Found, AsOf]) -> bool:
        """Every member of an array wakes the request, and the whole summary reads all of them."""
        if "counts" not in found[0]:
            return True
        array = await node_context.dispatcher.ask(lambda reader: reader.array_row(id))
        return array is None or array["state"] in FINISHED

    job, as_of = await until(request, look, has_ended, seconds=seconds_of(request), jobs=[id], hint=may_have_ended)
    job["as_of"] = as_of
    return answer(request, job, as_of=as_of)


@routes.post("/jobs/{id}/{verb:cancel|release|retry|rerun}", Policy(MEMBER, keyed=True))
@operation(
    "{verb}Job",
    fresh("the updated job", KEY_RETURNED),
    body=Reason,
    headers=(KEY,),
    path=JOB,
    problems=(404, 409),
    beyond={"reason": "it has printable characters only", "signal": "the request is a cancellation"},
    verbs={
        "cancel": "Cancels an unfinished job, or an array with all its runs.",
        "release": "Returns a job in progress to the queue, without counting the attempt.",
        "retry": "Restarts a job that failed, was cancelled or lost its outputs, with a full set of attempts. "
        "The steps that were cancelled because of it are requeued too.",
        "rerun": "Restarts a finished job, even one that completed, with a full set of attempts.",
    },
)
async def change(request: web.Request, body: Reason) -> Json[Found]:
    """Responds with the job, 403 if it is another user's, 404 if it does not exist, or 409 if its state does not allow
    the change."""
    operations = context(request).operations
    job_id, verb = request.match_info["id"], request.match_info["verb"]
    key = idempotency_key(request)
    stored_key = ownership.scoped_key(context(request), key)
    try:
        if body.signal is not None and verb != "cancel":
            raise InvalidInput("signal", "only a cancellation takes a signal")
        await ownership.check_jobs(context(request), [job_id])
        match verb:
            case "cancel":
                job = await operations.cancel(job_id, body.reason, key=stored_key, signal=body.signal)
            case "release":
                job = await operations.release(job_id, body.reason, key=stored_key)
            case "rerun":
                job = await operations.rerun(job_id, key=stored_key)
            case _:
                job = await operations.retry(job_id, key=stored_key)
    except Refused as error:
        raise problem_of(error, key) from error
    return answer(request, job, as_of=context(request).as_of(), headers={"Idempotency-Key": key})
