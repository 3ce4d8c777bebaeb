"""The snapshot that `top` shows, built from a node's responses: one page of jobs, at most `MAX_ITEMS` nodes, and an
hour of history."""

from __future__ import annotations

import json
import shlex
from collections.abc import Sequence, Set
from dataclasses import dataclass, field
from typing import Any

from coordination.findings import readiness, received
from coordination.http.endpoint import JsonObject
from coordination.jobs import outcome
from coordination.jobs.received import AnyRecord, as_record
from p2p.cli.job_numbers import short_id
from p2p.cli.output import components as show_components
from p2p.cli.output import status_rows
from p2p.cli.output.arrays import Members, members, time_left, title_of
from p2p.cli.output.jobs import short_why
from p2p.cli.output.shapes import MAX_ITEMS, name, names, number, plain, rows, table, whole, whole_or_none
from p2p.cli.output.status_rows import AlertRow, GpuRow

MINUTES = 60
UNHEARD = "unheard"  # a voter that the queried node has not heard from since it started


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeUsageSample:
    """A node's current usage, from its own history. Percent, MB."""

    cpu: float | None = None
    memory_used_mb: int | None = None
    memory_mb: int | None = None
    gpus: dict[str, tuple[float | None, int | None]] = field(default_factory=dict)  # uuid -> (utilisation, MB used)


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeRow:
    node: str
    state: str
    role: str = ""
    jobs: int = 0
    address: str | None = None
    version: str = ""
    last_seen: float | None = None
    cpus: float | None = None
    memory_mb: int | None = None
    gpus: tuple[GpuRow, ...] = ()
    gpu_error: str = ""
    gpu_free_mb: int | None = None
    gpu_use: float | None = None
    mark: str = ""  # draining or cordoned
    alerts: int = 0
    sample: NodeUsageSample | None = None

    @property
    def gpu_memory_mb(self) -> int:
        return sum(gpu.memory_mb for gpu in self.gpus)

    def gpu_utilization(self) -> float | None:
        """The mean utilization of the node's GPUs from the latest data, or None if unknown."""
        sampled = list((self.sample.gpus if self.sample is not None else {}).values())
        known = [use for use, _ in sampled if use is not None]
        known = known or [gpu.utilization for gpu in self.gpus if gpu.utilization is not None]
        return sum(known) / len(known) if known else self.gpu_use

    def gpu_used_mb(self) -> int | None:
        sampled = list((self.sample.gpus if self.sample is not None else {}).values())
        known = [used for _, used in sampled if used is not None]
        known = known or [gpu.used_mb for gpu in self.gpus if gpu.used_mb is not None]
        if known:
            return sum(known)
        return None if self.gpu_free_mb is None else max(self.gpu_memory_mb - self.gpu_free_mb, 0)


@dataclass(frozen=True, slots=True, kw_only=True)
class JobRow:
    id: str
    name: str
    kind: str
    state: str
    node: str = ""
    attempt: int = 0
    attempts: int = 0
    seconds: float | None = None  # since the start or submission, until now or the finish
    progress: float | None = None  # 0 to 1
    progress_text: str = ""
    why: str = ""
    members: Members | None = None  # set for an array
    user: str = ""
    short_id: str = ""
    warning: str = ""  # the first one


@dataclass(frozen=True, slots=True, kw_only=True)
class Picture:
    """The state of the cluster. `made` is monotonic seconds of this process. Unknown values are None or empty."""

    made: float
    asked: str
    cluster: str = ""
    leader: str | None = None
    term: int = 0
    voters: tuple[str, ...] = ()
    voters_here: int = 0
    not_ready: str | None = None
    nodes: tuple[NodeRow, ...] = ()
    nodes_in_all: int = 0
    by_state: dict[str, int] = field(default_factory=dict)
    completed_hour: int = 0
    failed_hour: int = 0
    oldest_seconds: float = 0.0
    healthy: bool | None = None
    message: str = ""
    stale: bool = False
    age: float | None = None  # seconds since the queue's data was current
    ends: tuple[int, ...] = ()  # finished jobs per minute, oldest first
    jobs: tuple[JobRow, ...] = ()
    jobs_state: str = "unfinished"
    more_jobs: bool = False
    jobs_trouble: str = ""
    alerts: tuple[AlertRow, ...] = ()


def of_status(status: JsonObject, made: float, marks: JsonObject, samples: dict[str, NodeUsageSample]) -> Picture:
    """Build the part of a snapshot that comes from ``/status``. `marks` are the rows of ``/nodes``."""
    queue = table(status.get("work_queue"))
    health, as_of = table(queue.get("health")), table(queue.get("as_of")) or table(status.get("as_of"))
    peers = list(table(status.get("peers")).items())
    voters = names(status.get("voters"))
    nodes = tuple(
        _node(plain(key, 63), table(row), table(marks.get(key)), samples.get(key)) for key, row in peers[:MAX_ITEMS]
    )
    known = table(status.get("peers"))
    nodes += tuple(NodeRow(node=voter, state=UNHEARD, role="voter") for voter in voters if voter not in known)
    here = {row.node for row in nodes if row.state in ("alive", "suspect")} - {*names(status.get("unreached_voters"))}
    not_ready = received.not_ready(status.get("not_ready"), status.get("not_ready_code"))
    return Picture(
        made=made,
        asked=plain(status.get("node_id"), 63),
        cluster=plain(status.get("cluster_id"), 16),
        leader=None if not_ready and not_ready.code == readiness.NO_LEADER else name(status.get("leader_id")),
        term=whole(status.get("term")),
        voters=voters,
        voters_here=sum(voter in here for voter in voters),
        not_ready=name(status.get("not_ready")),
        nodes=nodes,
        nodes_in_all=max(len(peers), len(nodes)),
        by_state={plain(state, 20): whole(n) for state, n in list(table(queue.get("by_state")).items())[:20]},
        completed_hour=whole(queue.get("completed_hour")),
        failed_hour=whole(queue.get("failed_hour")),
        oldest_seconds=number(queue.get("oldest_item_age_seconds")) or 0.0,
        healthy=health["is_healthy"] is True if "is_healthy" in health else None,
        message=plain(health.get("message"), 300),
        stale=as_of.get("consistency") == "stale",
        age=number(as_of.get("age_seconds")),
    )


def _node(node: str, row: JsonObject, mark: JsonObject, sample: NodeUsageSample | None) -> NodeRow:
    resources = table(row.get("resources"))
    free = number(row.get("gpu_free_gb"))
    draining = row.get("draining") is True or mark.get("draining") is True
    return NodeRow(
        node=node,
        state=plain(row.get("state"), 12),
        role=plain(row.get("role"), 12),
        jobs=whole(row.get("running_jobs")),
        address=name(row.get("address")),
        version=plain(row.get("version"), 20),
        last_seen=number(row.get("last_seen_age")),
        cpus=number(resources.get("cpus")),
        memory_mb=whole(resources.get("memory_mb")) or None,
        gpus=status_rows.gpus(resources)[:64],
        gpu_error=plain(resources.get("gpu_error")),
        gpu_free_mb=None if free is None else int(free * 1024),
        gpu_use=number(row.get("gpu_use")),
        mark="draining" if draining else "cordoned" if mark.get("cordoned") is True else "",
        alerts=whole(row.get("alerts")) or whole(mark.get("alerts")),
        sample=sample,
    )


def sample(page: JsonObject) -> NodeUsageSample | None:
    """The newest sample of ``/nodes/{id}/history``; None if the node has none yet."""
    if number(_newest(page.get("at"))) is None:
        return None
    return NodeUsageSample(
        cpu=number(_newest(page.get("cpu_percent"))),
        memory_used_mb=whole_or_none(_newest(page.get("memory_used_mb"))),
        memory_mb=whole_or_none(page.get("memory_mb")),
        gpus={plain(gpu.get("uuid"), 60): _gpu_now(gpu) for gpu in rows(page.get("gpus"))[:64]},
    )


def _gpu_now(gpu: JsonObject) -> tuple[float | None, int | None]:
    return number(_newest(gpu.get("utilization"))), whole_or_none(_newest(gpu.get("memory_used_mb")))


def _newest(values: Any) -> Any:
    return values[-1] if isinstance(values, list) and values else None


def ends(page: JsonObject) -> tuple[int, ...]:
    """Finished jobs per minute, from ``/work_queue/history``. The last minute is incomplete."""
    total = table(page.get("total"))
    columns = [total.get(what) for what in ("completed", "failed", "cancelled")]
    lists = [column[-MINUTES:] for column in columns if isinstance(column, list)]
    return tuple(sum(whole(n) for n in minute) for minute in zip(*lists, strict=False))


def jobs(page: JsonObject, now: float, nodes: Sequence[NodeRow] = ()) -> tuple[JobRow, ...]:
    """Convert the rows of ``/jobs``. `now` is Unix seconds. `nodes` identifies jobs on dead nodes, which the queue
    shows as running until their lease expires."""
    gone = {row.node for row in nodes if row.state in ("dead", "left")}
    silent = gone | {row.node for row in nodes if row.state == "suspect"}
    return tuple(_job(as_record(row), now, gone, silent) for row in rows(page.get("jobs")))


def _job(row: AnyRecord, now: float, gone: Set[str], silent: Set[str]) -> JobRow:
    state, node = plain(row.get("state"), 12), plain(row.get("worker"), 63)
    waits = state in ("pending", "waiting")  # timed from submission: the last attempt's finish time is unknown
    since = None if waits else number(row.get("started_at"))
    since = number(row.get("created_at")) if since is None else since
    all_ = members(row)
    done, text = progress(row, is_silent=node in silent) if all_ is None else (None, all_.in_words())
    command = row.get("command")
    shown = shlex.join(str(word) for word in command[:30]) if isinstance(command, list) else ""
    return JobRow(
        id=plain(row.get("id"), 64),
        short_id=plain(short_id({"id": "", **row}), 64),
        name=plain(title_of(row) or shown or row.get("kind"), 200),
        kind=plain(row.get("kind"), 40),
        state=state,
        node=node,
        attempt=whole(row.get("attempt")),
        attempts=whole(row.get("max_attempts")),
        seconds=None if since is None else max((number(row.get("finished_at")) or now) - since, 0.0),
        progress=done,
        progress_text=text,
        members=all_,
        warning=plain(next(iter(outcome.warnings(row)), ""), 200),
        user=plain(row.get("user"), 40),
        why=(_array_why(row) or show_components.brief(row))
        if all_ is not None
        else plain(short_why(row))
        or (f"{node} is gone" if node in gone and state in ("claimed", "running") else show_components.brief(row)),
    )


def _array_why(row: AnyRecord) -> str:
    """Why no member of an array is running."""
    return plain(short_why({**row, "state": "pending"})) if row.get("why_pending") else ""


def progress(row: AnyRecord, *, is_silent: bool = False) -> tuple[float | None, str]:
    """(fraction done or None, progress text). Uses the leader's interpretation of the job's JSON if there is one."""
    far = table(row.get("how_far"))
    share, left = number(far.get("share")), number(far.get("seconds_left"))
    if share is not None and 0 <= share <= 1:
        return share, plain(far.get("says"), 60) + (f", {time_left(left)}" if left and not is_silent else "")
    reported = row.get("progress")
    return None, "" if reported is None else plain(json.dumps(reported, ensure_ascii=False), 60)
