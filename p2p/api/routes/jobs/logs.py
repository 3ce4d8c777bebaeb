"""``/jobs/{id}/logs``: a job's output, live or finished, through any node.

An offset counts all bytes that the attempt has written to the stream, so it stays valid when the log's cap drops old
bytes (`p2p.runner.stream`). To resume, a client adds the number of bytes it has read to ``X-P2P-Log-Offset`` and passes
the sum as ``offset``. It then gets every byte that is still kept, exactly once.

This module chooses the node and the byte range. `relay` carries another node's response, and `stored_logs` provides the
stored copy if that node cannot provide the log.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote, urlencode

from aiohttp import web

from coordination import causes
from coordination.errors import InvalidInput, Refused
from coordination.jobs.received import AnyRecord, as_record
from coordination.queue.tables import deleted_files
from coordination.queue.tables.logs import StoredLog
from p2p.api.routes.jobs import stored_logs
from p2p.api.server.context import Context, context
from p2p.api.server.errors import ProblemError
from p2p.api.server.operation import TEXT, DeclaredAnswer, Header, flag, integer, operation, string
from p2p.api.server.other_nodes import from_leader
from p2p.api.server.policy import LOCAL, VIEWER, Policy, Routes
from p2p.api.server.relay import DIRECT, LIVE, listens, relay
from p2p.cluster.peer_client import PeerRefused
from p2p.runner.stream import CapturedStream, KeptRange, gap_notice
from p2p.transfer.download import Unavailable
from p2p.worker.folders import log_limits

routes = Routes()

FOLLOW_SECONDS = 0.2
# For this long, the end of an attempt is checked several times between reads, since the delay shows in a short job.
SHORT_SECONDS, END_CHECKS = 20.0, 10
START_SECONDS = 10.0  # time allowed for a claimed attempt to create its folder
MAX_TAIL = 1_000_000
MAX_OFFSET = 1 << 59
JOB_ID = re.compile(r"[A-Za-z0-9_-]{1,56}(\.[0-9]{1,7})?")  # a member of an array is <array>.<index>
COPIED_AT, INCOMPLETE = "X-P2P-Log-Copied-At", "X-P2P-Log-Incomplete"
STREAM = string("stream", "output stream", ("stdout", "stderr"), default="stdout")
TAIL = integer("tail", "number of lines to return from the end", least=0, most=MAX_TAIL)
OFFSET = integer(
    "offset",
    "byte offset to start at; the node then inserts no notices into the text",
    least=0,
    most=MAX_OFFSET,
)
LIMIT = integer("limit", "maximum number of bytes", least=0, most=MAX_OFFSET)
FOLLOW = flag("follow", "1: stream new output; the response ends cleanly only when the attempt has finished")
ATTEMPT = integer("attempt", "attempt number; by default the newest", least=1, most=1 << 31)
RANK = integer("rank", "rank in a gang", least=0, most=1 << 20)
NODE = string("node", "node of one rank of a gang")
RANGE = Header("Range", "a range of byte offsets (RFC 9110 §14); excludes follow, tail, offset and limit")
JOB = {"id": ("id of a job, or of an array's run (<array>.<index>)", {"type": "string", "minLength": 1})}


def _counts(name: str, about: str) -> Header:
    return Header(name, about, {"type": "integer", "minimum": 0})


_LOG_HEADERS = (
    _counts("X-P2P-Attempt", "the attempt that wrote the log; 0 if the job was never placed"),
    Header("X-P2P-Node", "the node on which the log was written"),
    _counts("X-P2P-Log-Offset", "the offset of the first byte of this text"),
    _counts("X-P2P-Log-Start", "offset of the oldest byte that is still kept"),
    _counts("X-P2P-Log-Size", "total number of bytes written"),
    Header(
        COPIED_AT,
        "only for a stored copy that may lack the end of the log: when it was made, in unix seconds",
        {"type": "number"},
        always=False,
    ),
    Header(
        INCOMPLETE,
        "1 if the attempt was lost with its machine, so that the end of the log may be missing",
        {"type": "integer"},
        always=False,
    ),
    _counts("X-P2P-Term", "the journal's term"),
    _counts("X-P2P-Index", "index of the node's newest journal entry"),
)
_CONTENT_RANGE = Header("Content-Range", "the byte range of this response")


@dataclass(frozen=True, slots=True, kw_only=True)
class LogRequest:
    """Which part of a log is requested. `range` is that of a Range header."""

    stream: str
    follow: bool
    tail: int | None
    offset: int | None
    limit: int | None
    range: slice | None

    @classmethod
    def of(cls, request: web.Request) -> LogRequest:
        """Parses a request. Raises InvalidInput."""
        wanted = cls(
            stream=STREAM.of(request),
            follow=FOLLOW.of(request),
            tail=TAIL.of(request),
            offset=OFFSET.of(request),
            limit=LIMIT.of(request),
            range=range_of(request),
        )
        if wanted.tail is not None and wanted.offset is not None:
            raise InvalidInput("tail", "cannot be combined with offset")
        if wanted.range is not None and (wanted.follow or {wanted.tail, wanted.offset, wanted.limit} != {None}):
            raise InvalidInput("Range", "cannot be combined with follow, tail, offset or limit")
        return wanted

    @property
    def counts(self) -> bool:
        """Whether the client tracks offsets. If so, no notices are inserted, and a gap aborts the connection."""
        return self.offset is not None or self.range is not None


class LogByteRange(NamedTuple):
    """The bytes to send: from offset `begin` to `end`. With ``follow`` more may come after `end`."""

    begin: int
    end: int
    kept: KeptRange


class _Log(NamedTuple):
    """Identifies a log. `live` means that the attempt is unfinished according to the job's record, and `lost` that
    it was lost with its machine."""

    job: str
    attempt: int
    node: str
    live: bool
    lost: bool

    @property
    def headers(self) -> dict[str, str]:
        return {INCOMPLETE: "1"} if self.lost else {}


@routes.get("/jobs/{id}/logs", Policy(VIEWER, LOCAL, held=True))
@operation(
    "getLogs",
    {
        200: DeclaredAnswer(media=TEXT, about="the log, as the job wrote it", headers=_LOG_HEADERS),
        206: DeclaredAnswer(media=TEXT, about="the requested range", headers=(*_LOG_HEADERS, _CONTENT_RANGE)),
    },
    query=(STREAM, TAIL, OFFSET, LIMIT, FOLLOW, ATTEMPT, RANK, NODE),
    headers=(RANGE,),
    path=JOB,
    problems=(404, 409, 416, 502, 503),
    beyond={
        "tail": "it is not given together with offset",
        "rank": "it is not given together with node",
        "Range": "it is not given together with follow, tail, offset or limit",
    },
)
async def logs(request: web.Request) -> web.StreamResponse:
    """Returns a job's output as plain text. If the attempt's node is gone or has deleted its folder, the stored copy is
    returned.

    Offsets count all bytes ever written. To resume, pass as `offset` the header `X-P2P-Log-Offset` plus the number of
    bytes that you have read. If the header is higher than the requested offset, the bytes between were dropped.
    Without `offset`, a log that lacks its beginning starts with a notice, and the header is above 0.
    """
    wanted = LogRequest.of(request)
    number, rank, node = ATTEMPT.of(request), RANK.of(request), NODE.of(request)
    node_context, job_id = context(request), id_in_path(request)
    if rank is not None and node is not None:
        raise InvalidInput("rank", "cannot be combined with node")
    if DIRECT in request.headers and number is not None:
        attempt, live, lost = number, request.headers[DIRECT] == LIVE, False
    else:
        job = await find_job(node_context, job_id)
        if "counts" in job:
            raise Refused(409, f"{job_id} is an array; request a run's log: /jobs/{job_id}.INDEX/logs", field="id")
        if not job.get("folder", True):  # a run that is still to come lacks the field
            raise Refused(404, f"job {job['id']} has no logs: it was submitted without a folder", field="id")
        if job.get("files_deleted", {}).get("logs"):
            why = deleted_files.describe(job["files_deleted"])
            raise Refused(404, f"the logs of job {job['id']} were {why}", field="id")
        if wanted.follow and number is None and job["attempt"] == 0:
            job = await _first_attempt(request, job)
        job_id, attempt = job["id"], number or job["attempt"]
        if not number and job["state"] == "cancelled" and job.get("component"):  # its last may have waited in vain
            attempt = max(
                (row["attempt"] for row in job.get("history", ()) if row["state"] == "running"), default=attempt
            )
        live = job["finished_at"] is None and attempt == job["attempt"]
        lost = causes.was_lost(job, attempt)
        if attempt > job["attempt"]:
            raise Refused(
                404, f"job {job_id} has no attempt {attempt}; its newest is {job['attempt']}", field="attempt"
            )
        worker = node or await _worker_of(node_context, job, attempt, rank)
        if worker is not None and worker != node_context.settings.node_id:
            remote = _Log(job_id, attempt, worker, live, lost)
            if (response := await _send_remote(request, wanted, remote, is_named=node is not None)) is not None:
                return response
        elif worker is None and attempt > 0 and (copy := await stored_logs.find(node_context, job_id, attempt, None)):
            return await _send_copy(request, wanted, _Log(job_id, attempt, copy.worker, live, lost), copy)
    return await _send_local(request, wanted, _Log(job_id, attempt, node_context.settings.node_id, live, lost))


async def _worker_of(node_context: Context, job: AnyRecord, attempt: int, rank: int | None) -> str | None:
    """Like `attempt_worker`, but finds the gang members of earlier attempts through their stored logs."""
    try:
        return attempt_worker(job, attempt, rank)
    except Refused:
        for copy in await stored_logs.recorded(node_context, job["id"], attempt):
            if copy.rank == rank:
                return copy.worker
        raise


async def _send_remote(
    request: web.Request, wanted: LogRequest, log: _Log, *, is_named: bool
) -> web.StreamResponse | None:
    """Sends the log of another node, or its stored copy. Returns None if the attempt is live on a node that is unknown
    here, unless the client named that node (`is_named`)."""
    node_context = context(request)
    why = stored_logs.why_none(cut_off=log.live or log.lost or bool(wanted.offset))
    if stored_logs.is_away(node_context, log.node):
        if copy := await stored_logs.find(node_context, log.job, log.attempt, log.node):
            return await _send_copy(request, wanted, log, copy)
        if not node_context.cluster.knows(log.node):
            if log.live and not is_named:
                return None
            raise Refused(404, f"there is no node {log.node[:80]} that could be asked, and {why}", field="node")
    path = f"/jobs/{quote(log.job, safe='')}/logs?{urlencode({**request.query, 'attempt': log.attempt})}"
    try:
        return await relay(request, log.node, path, direct=LIVE if log.live else "1", added=log.headers)
    except ProblemError as problem:
        if copy := await stored_logs.find(node_context, log.job, log.attempt, log.node):
            return await _send_copy(request, wanted, log, copy)
        problem.detail += f"; {why}"
        raise


async def _send_local(request: web.Request, wanted: LogRequest, log: _Log) -> web.StreamResponse:
    """Sends the log from the files of this node, or its stored copy if that has more."""
    node_context, (job, attempt, node, live, lost) = context(request), log
    folder = node_context.attempt_folder(job, attempt)
    stream, runs = CapturedStream(str(folder / wanted.stream)), node_context.attempt_runs(job, attempt)
    if attempt > 0 and runs is not True:
        if not await asyncio.to_thread(folder.is_dir):
            if runs is None:
                raise ProblemError(
                    503, f"node {node} has just started and does not know yet what it runs", field="node"
                )
            if not live:
                if copy := await stored_logs.find(node_context, job, attempt, node):
                    return await _send_copy(request, wanted, log, copy)
                why = stored_logs.why_none(cut_off=lost)
                detail = f"the logs of attempt {attempt} of job {job} are no longer kept on {node}, and {why}"
                raise Refused(404, detail, field="attempt")
        elif not live and (copy := await stored_logs.longer_copy(node_context, job, attempt, (wanted.stream,))):
            return await _send_copy(request, wanted, log, copy)
    recent_bytes = log_limits.recent_bytes(node_context.settings.work.log_cap_mb)
    part = await asyncio.to_thread(_part_of, wanted, stream, recent_bytes)
    response, sending = await _begin(request, wanted, log, stream, part)
    if request.method == "HEAD":
        return response
    if wanted.follow and attempt > 0:
        end = None if wanted.limit is None else part.begin + wanted.limit
        await _follow(request, sending, folder, (job, attempt), end, live=live)
    await response.write_eof()
    return response


async def _send_copy(request: web.Request, wanted: LogRequest, log: _Log, copy: StoredLog) -> web.StreamResponse:
    """Sends a stored copy. When following an unfinished attempt, it aborts at the end so that the client retries."""
    stream = (await stored_logs.open_copy(context(request), log.job, copy)).stream(wanted.stream)
    kept, goes_on = stream.look(), wanted.follow and log.live and not copy.final
    if wanted.offset is not None and wanted.offset >= kept.size and not copy.final:
        if goes_on:
            raise ProblemError(503, f"node {log.node} is unreachable, and the stored copy has no more", field="node")
        part = LogByteRange(wanted.offset, wanted.offset, kept)  # the client already read further from the node
    else:
        part = await stored_logs.reading(lambda: _part_of(wanted, stream))
    headers = {} if copy.final else {COPIED_AT: str(copy.at_ms / 1000)}
    try:
        response, _ = await _begin(request, wanted, log, stream, part, headers)
    except Unavailable as error:
        raise ConnectionResetError(f"reading the stored copy failed: {error}") from None
    if request.method == "HEAD":
        return response
    if goes_on and part.end - part.begin != wanted.limit:
        raise ConnectionResetError("the attempt is unfinished, and its node is unreachable")
    await response.write_eof()
    return response


async def _begin(
    request: web.Request,
    wanted: LogRequest,
    log: _Log,
    stream: CapturedStream,
    part: LogByteRange,
    more: dict[str, str] | None = None,
) -> tuple[web.StreamResponse, _Sending]:
    """Sends the headers, with `more`, and the part. The response is left open."""
    as_of = context(request).as_of()
    notice = b""
    if not wanted.counts and wanted.tail is None and part.begin > len(gap_notice(part.begin)):
        notice = gap_notice(part.begin)  # replaces the last dropped bytes, so offsets stay correct
    headers = {
        "Content-Type": "text/plain; charset=utf-8",
        "X-Content-Type-Options": "nosniff",
        "Accept-Ranges": "bytes",
        "X-P2P-Attempt": str(log.attempt),
        "X-P2P-Node": log.node,
        "X-P2P-Log-Offset": str(part.begin - len(notice)),
        "X-P2P-Log-Start": str(part.kept.start),
        "X-P2P-Log-Size": str(part.kept.size),
        "X-P2P-Term": str(as_of["term"]),
        "X-P2P-Index": str(as_of["index"]),
        **log.headers,
        **(more or {}),
    }
    if wanted.range is not None:
        headers["Content-Range"] = f"bytes {part.begin}-{part.end - 1}/{part.kept.size}"
        headers["Content-Length"] = str(part.end - part.begin)
    response = web.StreamResponse(status=200 if wanted.range is None else 206, headers=headers)
    await response.prepare(request)
    sending = _Sending(response, stream, part.begin, counts=wanted.counts)
    if request.method != "HEAD":
        await response.write(notice)
        if part.begin < part.end:
            await sending.up_to(part.end)
        if wanted.range is not None and sending.at != part.end:
            raise ConnectionResetError("the job has emptied its log")  # the announced length cannot be sent
    return response, sending


def _part_of(wanted: LogRequest, stream: CapturedStream, recent_bytes: int = MAX_OFFSET) -> LogByteRange:
    """Finds the requested bytes. Only an offset or a range reaches further back than `recent_bytes`. Blocks. Raises
    Problem (416) if they do not exist, or are not kept any more."""
    kept = stream.look()
    begin, end = max(kept.start, kept.size - recent_bytes), kept.size
    if wanted.range is not None:
        first, end, _ = wanted.range.indices(kept.size)
        begin = max(kept.start, first)
        if begin >= end:
            raise _out_of_range(kept, "Range")
    elif wanted.offset is not None:
        if wanted.offset > kept.size:
            raise _out_of_range(kept, "offset")
        begin = max(kept.start, wanted.offset)
    elif wanted.tail is not None:
        begin = stream.last_lines(wanted.tail, KeptRange(begin, end))
    if wanted.limit is not None:
        end = min(end, begin + wanted.limit)
    return LogByteRange(begin, end, kept)


def _out_of_range(kept: KeptRange, field: str) -> ProblemError:
    headers = {
        "Content-Range": f"bytes */{kept.size}",
        "X-P2P-Log-Start": str(kept.start),
        "X-P2P-Log-Size": str(kept.size),
    }
    return ProblemError(
        416, f"{kept.size} bytes were written so far, of which those from {kept.start} on are kept", field=field,
        headers=headers,
    )  # fmt: skip


def range_of(request: web.Request) -> slice | None:
    """The bytes of the Range header. None if it is absent, invalid or has several ranges (RFC 9110 §14.2)."""
    try:
        return request.http_range if "Range" in request.headers else None
    except ValueError:
        return None


def id_in_path(request: web.Request) -> str:
    """Returns the job id in the path, checked to be safe as a folder name. Raises Refused (404)."""
    job_id = request.match_info["id"]
    if not JOB_ID.fullmatch(job_id):
        raise Refused(404, f"there is no job {job_id[:80]!r}", field="id")
    return job_id


async def find_one(node_context: Context, job_id: str, what: str) -> AnyRecord:
    """Like `find_job`, but raises Refused (409) for an array, with a hint at its members' ``…/what`` path."""
    job = await find_job(node_context, job_id)
    if "counts" in job:
        raise Refused(409, f"{job_id} is an array; request a run: /jobs/{job_id}.INDEX/{what}", field="id")
    return job


async def find_job(node_context: Context, job_id: str) -> AnyRecord:
    """The job's record, from the leader, or from the copy here if there is no leader. Raises Refused (404, 503)."""
    try:
        job = await from_leader(node_context, f"/jobs/{quote(job_id, safe='')}")
    except PeerRefused as error:
        raise Refused(404, error.detail, field="id") from None
    return as_record(job if job is not None else await node_context.operations.job(job_id))


def attempt_worker(job: AnyRecord, attempt: int, rank: int | None) -> str | None:
    """Returns the node of an attempt or of its gang member `rank`, or None if unknown. Raises Refused (404)."""
    if rank is not None:
        members = job.get("members") or () if attempt == job["attempt"] else ()
        found = next((member.get("worker") for member in members if member.get("rank") == rank), None)
        if found is not None:
            return str(found)
        if rank > 0:
            known = " that is still known; select it by node" if attempt < job["attempt"] else ""
            detail = f"attempt {attempt} of job {job['id']} has no rank {rank}{known}"
            raise Refused(404, detail, field="rank")
    if attempt == job["attempt"] and job["worker"] is not None:
        return str(job["worker"])
    rows = [row for row in job.get("history", ()) if row["attempt"] == attempt and row["worker"] is not None]
    # In a gang's history, the first row names rank 0, and the last row names the member that failed.
    return str(rows[0 if rank == 0 else -1]["worker"]) if rows else None


async def _first_attempt(request: web.Request, job: AnyRecord) -> AnyRecord:
    """Waits for a job's first attempt, so that a following client does not get an empty response."""
    node_context = context(request)
    while job["attempt"] == 0 and job["finished_at"] is None and listens(node_context, request):
        await asyncio.sleep(FOLLOW_SECONDS)
        job = await find_job(node_context, job["id"])
    return job


async def _follow(
    request: web.Request, sending: _Sending, folder: Path, followed: tuple[str, int], end: int | None, *, live: bool
) -> None:
    """Streams new output until the attempt finishes or `end` is reached. If the client disconnects or the node stops,
    the connection is aborted, because a clean end means that the log is complete."""
    node_context = context(request)
    start_seconds = START_SECONDS if live else 0.0
    short_until = asyncio.get_running_loop().time() + SHORT_SECONDS
    while end is None or sending.at < end:
        runs = node_context.attempt_runs(*followed)
        ended = runs is False
        if runs:
            start_seconds = 0.0  # it has arrived, and may end without ever getting a folder
        if ended and start_seconds > 0 and not await asyncio.to_thread(folder.is_dir):
            ended, start_seconds = False, start_seconds - FOLLOW_SECONDS
        await sending.up_to(end)
        if ended:
            return
        checks = END_CHECKS if asyncio.get_running_loop().time() < short_until else 1
        was_running = node_context.attempt_runs(*followed)
        for _ in range(checks):
            await asyncio.sleep(FOLLOW_SECONDS / checks)
            if node_context.attempt_runs(*followed) != was_running:
                break
        if not listens(node_context, request):
            raise ConnectionResetError("the node is stopping, or the client disconnected")


class _Sending:
    """Sends a log; `at` is the offset of the next byte."""

    def __init__(self, response: web.StreamResponse, stream: CapturedStream, at: int, *, counts: bool) -> None:
        self._response, self._stream, self._counts = response, stream, counts
        self._is_line_open = False
        self.at = at

    async def up_to(self, end: int | None) -> None:
        """Sends the available bytes, up to `end`. A notice marks bytes that were dropped before they could be sent. If
        the client tracks offsets, the connection is aborted instead, and its next request learns the new start."""
        size = (await asyncio.to_thread(self._stream.look)).size
        if size < self.at:  # the job has truncated the file
            self._refuse_gap()
            self.at = 0
        async for offset, chunk in _read_chunks(self._stream.chunks(self.at, size if end is None else min(end, size))):
            if offset > self.at:
                self._refuse_gap()
                await self._response.write(gap_notice(offset - self.at, is_line_open=self._is_line_open))
            await self._response.write(chunk)
            self._is_line_open = not chunk.endswith(b"\n")
            self.at = offset + len(chunk)

    def _refuse_gap(self) -> None:
        """Aborts the connection if the client tracks offsets."""
        if self._counts:
            raise ConnectionResetError("the next bytes of the log were dropped")


async def _read_chunks(blocking: Iterator[tuple[int, bytes]]) -> AsyncIterator[tuple[int, bytes]]:
    """The chunks of a log; a thread reads each from the disk."""
    while (chunk := await asyncio.to_thread(next, blocking, None)) is not None:
        yield chunk
