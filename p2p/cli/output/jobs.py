"""Formats a list of jobs as a table, and one job as its details and history."""

from __future__ import annotations

import json
import shlex
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from itertools import groupby
from operator import itemgetter
from typing import TYPE_CHECKING, Any

from config.secret_names import CREDENTIALS_VARIABLE
from coordination.causes import RETRY, broken_dependency_in, not_counted
from coordination.findings import pending, received
from coordination.jobs import outcome, provenance
from coordination.jobs.experiments.objective import Objective
from coordination.jobs.names import shortened_list
from coordination.jobs.received import AnyRecord
from coordination.jobs.values.sources import is_in_place
from coordination.reads.progress import PREPARING
from coordination.wording import clock, few, files_of, last_line, size_of, span
from p2p.cli.job_numbers import short_id, shown_id
from p2p.cli.output import components as show_components
from p2p.cli.output import timeline as show_timeline
from p2p.cli.output.arrays import grid_of, members, name_of, time_left, title_of, without_time_left
from p2p.cli.output.cluster import age
from p2p.cli.output.terminal import WARNED, Table, is_terminal, plain

if TYPE_CHECKING:
    from coordination.jobs.records import Input, JobNotification, LeftFiles, ReceivedSource, Rung
_HEAD = ("ID", "STATE", "KIND", "NODE", "USER", "AGE", "TIME", "TRY", "FILES", "NAME", "COMMAND", "DETAILS")
SILENT_SECONDS = 60.0  # shorter pauses are usual

_DELIVERY = {"sent": "sent", "pending": "not delivered yet", "failed": "not delivered"}
_DEFAULTS = (("kind", "command"), ("group", "default"), ("priority", 50))
_SPARE = ("KIND", "TRY", "FILES", "AGE", "COMMAND", "TIME", "NODE", "USER")


def table(
    jobs: list[AnyRecord],
    now: float,
    *,
    users: bool = False,
    troubles: Mapping[str, str] = {},
    numbered: Callable[[str], str] = str,
) -> Table:
    """A row for each job or array. `users` adds the column USER, and `troubles` is from `row_notes.node_troubles`.
    Scripts read the columns of a pipe by position, so there a job's number is part of DETAILS."""
    on_terminal = is_terminal(sys.stdout)

    def state(job: AnyRecord) -> str:
        is_warned = job["id"] in troubles or (outcome.warnings(job) and job["state"] not in ("failed", "cancelled"))
        return job["state"] + (WARNED if on_terminal and is_warned else "")

    def notes(job: AnyRecord) -> str:
        number = "" if short_id(job) == shown_id(job) else f"job {short_id(job)}"
        trouble = troubles.get(job["id"])
        shown = without_time_left(job) if trouble else job
        return "; ".join(filter(None, [number, trouble, numbered(details(shown))]))

    rows = [
        [
            shown_id(job),
            state(job),
            job["kind"],
            job.get("worker") or "-",
            *([job.get("user") or "-"] if users else []),
            span(max(now - job["created_at"], 0)) if job.get("created_at") else "-",
            span(taken(job, now)) if has_run(job) else "-",
            _attempts(job),
            size_of(sum(output["size"] for output in result_of(job))) if result_of(job) else "-",
            (title_of(job) if on_terminal else name_of(job)) or "-",
            command(job),
            notes(job) or "-",
        ]
        for job in jobs
    ]
    return Table(
        [name for name in _HEAD if users or name != "USER"],
        rows,
        wide=("NAME", "COMMAND", "DETAILS"),
        spare=_SPARE if users else _SPARE[:-1],
        instead={"COMMAND": "NAME"},
        least={"DETAILS": 36},
    )


def _attempts(job: AnyRecord) -> str:
    if "attempt" not in job:
        return "-"
    if not job.get("max_attempts") or _has_uncounted_attempts(job):
        return str(job["attempt"])
    return f"{job['attempt']} of {job['max_attempts']}"


def _has_uncounted_attempts(job: AnyRecord) -> bool:
    """Whether an earlier attempt ended without counting against `max_attempts`, as after a spot notice."""
    return "failed_attempts" in job and bool(job["attempt"] > min(job["failed_attempts"] + 1, job["max_attempts"]))


def _attempt_details(job: AnyRecord) -> str:
    if job.get("max_attempts") and _has_uncounted_attempts(job):
        return f"{job['attempt']} ({job['failed_attempts']} of {job['max_attempts']} allowed failures used)"
    return _attempts(job)


def details(record: AnyRecord) -> str:
    """The DETAILS column: progress, or why the job is queued or has failed."""
    all_, warnings = members(record), [f"warning: {warning}" for warning in outcome.warnings(record)]
    if all_ is None:
        early = str(record["reason"]) if record.get("stopped_early") else ""
        own = [_held(record) or short_why(record)]
        if own[0] and not outcome.is_over(record):
            own += warnings
        own = (
            own
            if own[0]
            else [early, _ready(record), _shared(record), record.get("not_published", ""), *warnings, far(record)]
        )
        return "; ".join(filter(None, [*own, show_components.brief(record)]))
    waits = short_why({**record, "state": "pending"}) if record.get("why_pending") else ""
    if waits and not any(all_.counts[state] for state in ("completed", "failed", "running")):
        own = [waits, f"array of {all_.size}"]
    else:
        own = [f"{all_.bar()} {all_.in_words()}", waits, *warnings[:1]]
    return "; ".join(filter(None, [*own, show_components.brief(record)]))


def next_step(record: AnyRecord) -> str:
    """What the user can do about a job that does not proceed, or to learn more. May be empty."""
    id = shown_id(record)
    if fits_nowhere(record):
        if received.why_pending(record).lacks & pending.HAVE_REMEDY:
            return ""  # its reason names the command
        return f"add a node that fits, or request less: p2pctl cancel {id}, then p2pctl rerun {id} with other options"
    if record["state"] == "cancelled" and (source := broken_dependency_in(record.get("reason") or "")):
        return f"look at that step with p2pctl why {source}; a retry of the failed step requeues this one too"
    if record.get("counts", {}).get("running") and not record.get("next_step"):
        return f"see each run's progress with p2pctl jobs --array {id}"
    return record.get("next_step") or ""


def _ready(record: AnyRecord) -> str:
    """The readiness of a running service. Otherwise empty."""
    if "ready" not in record or record["state"] != "running":
        return ""
    if not record["ready"]:
        return f"not ready: {why_not_ready(record)}"
    return f"ready on port {record['ready_port']}" if record["ready_port"] else "ready"


def why_not_ready(record: AnyRecord) -> str:
    """Why a service takes no connections."""
    return plain(record["why_not_ready"] if record["state"] == "running" else why(record, time.time()))


def _service(record: AnyRecord) -> str:
    if not record.get("service"):
        return ""
    if outcome.is_over(record):
        return "stopped"
    if record.get("ready") and not record["ready_port"]:
        return "ready"
    owner = f"{record['user']}/" if record.get("share") and record["user"] else ""
    return f"{_ready(record) or 'not ready'}; p2pctl jobs port-forward {owner}{record['name']}"


def _shared(record: AnyRecord) -> str:
    is_shared = record.get("share") and not outcome.is_over(record)
    return f"shared with {few(record['share'])}" if is_shared else ""


def _interactive(record: AnyRecord) -> str:
    if not record.get("interactive"):
        return ""
    return f"stops after {span(idle)} idle" if (idle := record.get("idle_seconds")) else "no idle limit"


def _held(record: AnyRecord) -> str:
    """What the node of a job does before it starts, or what its result waits for. Otherwise empty."""
    progress = record.get("progress")
    if members := record.get("storing"):
        nodes = few([member["worker"] for member in members], 3)
        resources = "still reserved" if any(member["holds_resources"] for member in members) else "free for other jobs"
        return f"its process has exited on {nodes}, and its files are being copied; its resources there are {resources}"
    if record.get("state") == "claimed" and isinstance(progress, dict) and PREPARING in progress:
        return f"{record.get('worker') or 'its node'} is {progress[PREPARING]}"
    return ""


def far(record: AnyRecord) -> str:
    """``step 1635 of 4000, 12 min left``. Empty if the job reports no progress."""
    progress = record.get("how_far")
    if not progress:
        return ""
    return f"{progress['says']}, {time_left(left)}" if (left := progress.get("seconds_left")) else str(progress["says"])


def fits_nowhere(record: AnyRecord) -> bool:
    return received.why_pending(record).code == pending.FITS_NOWHERE


def short_why(record: AnyRecord) -> str:
    """A short reason why a job is queued or has failed, for lists. For a job awaiting a retry, the previous error."""
    state = record.get("state")
    if state in ("running", "claimed", "completed"):
        return ""
    if state == "cancelled":
        return last_line(outcome.why(record))
    order = ("why_pending", "error") if state == "pending" else ("error", "why_pending")
    texts = (outcome.cause(record) if name == "error" else record.get(name) for name in order)
    text = str(next(filter(None, texts), ""))
    if record.get("service") and text == outcome.cause(record):
        return plain(text.partition("\n")[0])  # how it ended; a server's last line is usually about a request
    if text == record.get("why_pending") and fits_nowhere(record):
        return last_line(f"fits nowhere: {'; '.join(received.why_pending(record).details)}")
    return outcome.cause_line(record) if text == outcome.cause(record) else last_line(text)


def job(record: AnyRecord, now: float, trouble: str = "", numbered: Callable[[str], str] = str) -> list[str | Table]:
    """All details of a job. `trouble` is a warning about its node."""
    if trouble:
        record = without_time_left(record)
    over = outcome.is_over(record)
    head = f"{record['id']} is {record['state']}"
    if record.get("reason") and not over:
        says = history[-1].get("says") if (history := record.get("history")) else None
        head += f" ({says or record['reason']})"
    lines = [plain(head), *_facts(record, now, numbered)]
    lines += (_fact("components" * (not at), text) for at, text in enumerate(show_components.lines(record)))
    if timeline := record.get("timeline"):
        lines += (_fact(name, text) for name, text in show_timeline.facts(timeline))
    explained = len(lines)
    if outcome.is_over(record) and record["state"] != "completed":
        lines.append(_fact("why", outcome.why(record)))
    elif record.get("stopped_early"):
        lines.append(_fact("why", record["reason"]))
    elif record.get("why_pending"):
        lines.append(_fact("why", record["why_pending"]))
    if record["state"] in ("claimed", "running") and outcome.cause(record):
        lines.append(_fact("before", _earlier_failure(record)))
    elif not over and outcome.cause(record):
        lines.append(_fact("last error", outcome.why(record)))
    if hint := stderr_hint(record):
        lines.append(_fact("details", hint))
    lines += [_fact("warning", warning) for warning in outcome.warnings(record)]
    lines += [
        _fact("notified", f"{notification['event']}: {delivery(notification)}")
        for notification in record.get("notifications", ())[::-1]
    ]
    if record.get("pinned"):
        lines.append(_fact("pinned", "never deleted automatically (p2pctl jobs keep --undo removes the pin)"))
    elif (expires := record.get("files_expire_at")) and "files_deleted" not in record:
        when = time.strftime("%Y-%m-%d %H:%M", time.localtime(expires))
        why = f"{_unfetched(record)} and will be deleted at {when} (queue.keep_finished_hours)"
        lines.append(_fact("warning", f"{why}; see p2pctl jobs keep"))
    if trouble:
        lines.append(_fact("but", trouble))
    if step := next_step(record):
        lines.append(_fact("next", step))
    lines[explained:] = map(numbered, lines[explained:])
    for name in ("progress", "checkpoint", "result"):
        if record.get(name) is not None:
            lines.append(_fact(name, json.dumps(record[name])))
    if snapshot := _snapshot(record, now):
        lines.append(_fact("snapshot", snapshot))
    if risk := record.get("at_risk"):
        lines.append(_fact("at risk", risk["says"]))
    lines += (_fact("earlier", text) for text in _earlier_snapshots(record))
    if deleted := record.get("files_deleted"):
        lines.append(_fact("files", outcome.deletion(deleted) + ", including its logs" * deleted["logs"]))
    shown: list[str | Table] = [*lines, *(_fact("left", text) for text in files_left(record))]
    if timeline:
        shown += show_timeline.table(timeline)
    if record.get("history"):
        story = [
            [
                clock(row["at"]),
                row["state"],
                str(row["attempt"] or "-"),
                row["worker"] or "-",
                numbered(row.get("says") or row["reason"] or "-"),
            ]
            for row in record["history"]
        ]
        shown += ["", Table(("WHEN", "STATE", "TRY", "NODE", "WHY"), story, wide=("WHY",))]
    return shown


def _unfetched(record: AnyRecord) -> str:
    if (snapshot := record.get("snapshot")) and any(member["checkpoints"] for member in snapshot["members"]):
        return "its results, which include checkpoints (fetch --checkpoints), were not all fetched"
    return "its outputs were never fetched"


def _facts(record: AnyRecord, now: float, numbered: Callable[[str], str]) -> list[str]:
    key = None if record.get("service") else record.get("unique_key")
    facts: list[tuple[str, Any]] = [
        ("number", shown_id(record) if shown_id(record) != record["id"] else None),
        ("name", record.get("name")),
        ("part of", field["job"] if (field := record.get("component")) and outcome.is_part(record) else None),
        ("service", _service(record)),
        ("ready path", record.get("ready_path")),
        ("shared with", ", ".join(record.get("share") or ())),
        ("interactive", _interactive(record)),
        ("kind", record["kind"]),
        ("command", command(record)),
        ("resume with", shlex.join(record.get("resume_with") or ())),
        ("resumed", _resumed(record)),
        ("user", record.get("user")),
        ("group", record.get("group")),
        ("priority", record.get("priority")),
        ("requires", _named(record.get("requires"))),
        ("avoids", _avoided(record.get("placement_hints") or {})),
        ("params", _named(record.get("params"))),
        ("grid", grid_of(record)),
        ("env", _named(record.get("env"))),
        ("secrets", _secrets(record.get("secrets", {}))),
        ("trusted only", "yes" if record.get("trusted_only") else None),
        ("confined", "yes" if record.get("unconfined_on") == [] else None),
        ("cwd", record.get("cwd")),
        ("working dir", (record.get("working_dir") or "")[:12]),
        ("definition", f"version {record['definition_version']}" if "definition_version" in record else None),
        ("git", provenance.in_words(git) if (git := record.get("git")) else None),
        ("stands in for", numbered(record.get("stands_in_for") or "")),
        ("rerun of", numbered(record.get("rerun_of") or "")),
        ("links", ", ".join(f"{path} -> {target}" for path, target in (record.get("links") or {}).items())),
        ("image", record.get("image")),
        ("digest", record["image_digest"]) if "image_digest" in record else ("image id", record.get("image_id")),
        ("environment", record.get("environment")),
        ("setup", record.get("setup")),
        ("inputs", _inputs(record.get("inputs") or {})),
        *(("from", numbered(_source(path, source))) for path, source in record.get("from", {}).items()),
        ("outputs", shlex.join(record.get("output_paths") or ())),
        ("published", f"{record['publish']}@{record['published']}") if "published" in record
        else ("publishes", record.get("publish")),
        ("verdict", record.get("not_published")),
        ("publish if", _condition(record.get("publish_if"))),
        ("notify", ",".join(record.get("notify") or ())),
        ("depends on", numbered(" ".join(record.get("depends_on") or ()))),
        ("metrics", _named(record.get("metrics"))),
        ("stop early", record.get("stop_early")),
        ("rungs", ", ".join(map(_rung, record.get("rungs", ())))),
        ("runs", f"{record['count']}: {outcome.counts(record)}" if "counts" in record else None),
        ("how far", details(record | {"warning_details": []}) if "counts" in record else far(record)),
        ("node", record.get("worker")),
        ("now", _held(record) if record.get("storing") else None),
        ("gpus", " ".join(record.get("gpus") or ())),
        ("attempt", _attempt_details(record) if record.get("attempt") else None),
        ("time limit", span(limit) if (limit := record.get("timeout_seconds")) else None),
        ("cache key" if str(key).startswith("cache:") else "unique key", key),
        ("submitted", _when(record.get("created_at"), now)),
        ("started", _when(record.get("started_at"), now)),
        ("ended", _when(record.get("finished_at"), now)),
        ("took" if outcome.is_over(record) else "runs for", span(taken(record, now)) if has_run(record) else None),
    ]  # fmt: skip
    hidden = _DEFAULTS if is_terminal(sys.stdout) else ()
    return [_fact(name, value) for name, value in facts if value not in (None, "", []) and (name, value) not in hidden]


def _avoided(hints: dict[str, Any]) -> str:
    """Lists of nodes, and any other requirement that a failure has added."""
    nodes = sorted({str(node) for value in hints.values() if isinstance(value, list) for node in value})
    requirements = {name: value for name, value in hints.items() if not isinstance(value, list)}
    hosts = "open hosts" if requirements.pop("untrusted_code", None) else ""
    avoided = f"{', '.join(nodes)}, after an earlier attempt there" if nodes else ""
    return "; ".join(filter(None, [avoided, hosts, _named(requirements)]))


def _resumed(record: AnyRecord) -> str:
    added = record.get("resumed_with")
    return f"attempt {record['attempt']} got {shlex.join(added)}" if added else ""


def _rung(rung: Rung) -> str:
    value = "NaN" if rung["value"] is None else f"{rung['value']:.4g}"
    return f"{value} at report {rung['reports']}"


def _snapshot(record: AnyRecord, now: float) -> str:
    """The age and size of the latest snapshot. A completed job has its result instead."""
    if "snapshot" not in record or record["state"] == "completed":  # arrays have no such field
        return ""
    snapshot = record["snapshot"]
    if snapshot is None:
        expected = (record.get("output_paths") or record.get("kept") == "written") and record["attempt"]
        return "" if not expected else "none" if outcome.is_over(record) else "none yet"
    parts = [age(now - snapshot["at"]), files_of(snapshot["files"]), size_of(snapshot["size"])]
    if snapshot["final"] or snapshot["attempt"] != record["attempt"]:
        parts.append(f"{'at the end of' if snapshot['final'] else 'during'} attempt {snapshot['attempt']}")
    return f"{', '.join(parts)}: p2pctl fetch {shown_id(record)}"


def _earlier_snapshots(record: AnyRecord) -> Iterator[str]:
    for snapshot in record.get("earlier_snapshots", ()):
        if snapshot["files"]:
            size, attempt = f"{files_of(snapshot['files'])}, {size_of(snapshot['size'])}", snapshot["attempt"]
            yield f"{size}, last snapshot of attempt {attempt}: p2pctl fetch --attempt {attempt} {shown_id(record)}"
    for reason, dropped in groupby(record.get("dropped_snapshots", ()), itemgetter("reason")):
        attempts = shortened_list([str(snapshot["attempt"]) for snapshot in dropped])
        yield f"the last snapshot of attempt {attempts} was dropped, because {reason}"


def result_of(record: AnyRecord) -> list[LeftFiles]:
    """The outputs of the completed attempt, one per gang member that has any. Failed attempts are excluded."""
    if record["state"] != "completed":
        return []
    return [output for output in record.get("outputs") or () if output["attempt"] == record["attempt"]]


def files_left(record: AnyRecord) -> Iterator[str]:
    """One line for the outputs of the completed attempt, and one for those of all other attempts."""
    if record.get("left", {}).get("files"):
        left = record["left"]
        jobs = f"by {left['jobs']:,} of {record['count']:,}"
        yield f"{files_of(left['files'])}, {size_of(left['size'])}, {jobs}: p2pctl fetch {shown_id(record)}"
    result = record.get("outputs", []) if record.get("interactive") else result_of(record)  # it has one attempt
    others = [output for output in record.get("outputs") or () if output not in result]
    for rows, flag in ((result, ""), (others, f" --attempt {others[0]['attempt']}" if others else "")):
        if rows:
            count, size = (sum(output[name] for output in rows) for name in ("files", "size"))
            tries = sorted({output["attempt"] for output in rows})
            by = f", by attempt {', '.join(map(str, tries))}, not the result" if flag else ""
            yield f"{files_of(count)}, {size_of(size)}{by}: p2pctl fetch{flag} {shown_id(record)}"


def _inputs(inputs: dict[str, Input]) -> str:
    """``data/images@3``, followed by its path if that differs from the name."""
    shown = []
    for path, job_input in inputs.items():
        name = job_input.get("url") or _version(job_input)
        shown.append(name if path == job_input.get("name") else f"{name} at {'.' if is_in_place(path) else path}")
    return ", ".join(shown)


def _condition(condition: str | dict[str, dict[str, float]] | None) -> str | None:
    """Such as ``win_rate >= 0.55, loss <= 0.3``."""
    if not isinstance(condition, dict):
        return condition
    signs = {"min": ">=", "max": "<="}
    return ", ".join(f"{name} {signs[side]} {bound:g}" for name in condition for side, bound in condition[name].items())


def _version(given: Input) -> str:
    """``net@7``, or for a version that is chosen at the start ``games@last50 (3-52)``."""
    if "choice" not in given:
        return f"{given['name']}@{given['version'] or 'next'}"
    chosen = f" ({given['versions'] or 'none'})" if "versions" in given else ""
    return f"{given['name']}@{given['choice']}{chosen}"


def _source(path: str, source: ReceivedSource) -> str:
    """``ID.3 at model (lowest val: 0.25; lr=1e-3)``."""
    text = f"{source.get('member', source['job'])} at {path}"
    if "best" not in source:
        return text
    goal = Objective.parse(source["best"]).in_words
    score = f": {source['score']:g}" if "score" in source else ""
    return f"{text} ({'; '.join(filter(None, [f'{goal}{score}', _named(source.get('params')), source.get('note')]))})"


def why(record: AnyRecord, now: float, trouble: str = "") -> str:
    """Why the job is in its state; for one that is tried again, also the previous error."""
    if trouble:
        return f"{why(without_time_left(record), now)}; but {trouble}"
    reason = why_now(record, now)
    if outcome.is_over(record) or not outcome.cause(record):
        return reason
    if record["state"] in ("claimed", "running"):
        return f"{reason}; before: {_earlier_failure(record)}"
    return f"{reason}; before: {outcome.why(record)}{not_counted(record, record['attempt'])}"


def _earlier_failure(record: AnyRecord) -> str:
    """The error in the record of a job that is in progress again, with the attempt that it is about."""
    for row in reversed(record.get("history", ())):
        if row["state"] == "failed" or (row["reason"] or "").startswith(RETRY):
            return f"in attempt {row['attempt']}, {outcome.why(record)}{not_counted(record, row['attempt'])}"
    return f"in an earlier attempt, {outcome.why(record)}"


def stderr_hint(record: AnyRecord) -> str:
    """The command that shows the rest of a failed job's error, if `why` shows only its last line."""
    if command := outcome.failed_copy_log(record):
        return command
    shortened = record["state"] == "failed" and outcome.is_shortened(record)
    stream = "" if record.get("slurm") else " --stream stderr"  # a batch script's stderr usually goes to its stdout
    return f"p2pctl logs {shown_id(record)}{stream}" if shortened else ""


def why_now(record: AnyRecord, now: float) -> str:
    """The reason for a job's state, without the error of its previous attempt."""
    match record["state"]:
        case "completed" if record.get("stopped_early"):
            return f"it was {record['reason']}"
        case "completed" if "counts" not in record:
            how = "it exited with code 0, but with warnings," if outcome.warnings(record) else "it exited with code 0"
            return f"{how} on {record.get('worker') or 'its node'}, {age(now - (record['finished_at'] or now))}"
        case "failed" | "cancelled":
            return outcome.array_result(record) if "counts" in record else outcome.why(record)
        case "claimed" | "running" if held := _held(record):
            return held
        case "claimed":
            return f"{record['worker']} has taken it and is about to start it"
        case "running" if "counts" not in record:
            whose = f", submitted by {record['user']}" if record.get("user") else ""
            silent = record.get("last_sign_of_life_seconds") or 0.0
            quiet = f"; no activity for {span(silent)}" if silent > SILENT_SECONDS else ""
            quiet = f"; {_ready(record)}" if _ready(record) else quiet
            progress = f"; {far(record)}" if far(record) else ""
            since = age(now - (record["started_at"] or now))
            return f"{record['worker']} runs attempt {record['attempt']}, started {since}{whose}{progress}{quiet}"
    if "counts" in record:
        waits = f"; the next run {record['why_pending']}" if record.get("why_pending") else ""
        left = f", {time_left(seconds)}" if (seconds := record.get("seconds_left")) else ""
        return outcome.counts(record) + left + waits
    return str(record.get("why_pending") or record.get("reason") or "the reason is unknown")


def has_run(record: AnyRecord) -> bool:
    """Whether `taken` is known. A job that awaits a retry, or was cancelled while queued, has only a start time."""
    if record["state"] == "cancelled":
        return bool(record.get("started_at") and (record.get("worker") or record.get("nodes", 1) > 1))
    return bool(record.get("started_at")) and record["state"] not in ("waiting", "pending", "claimed")


def taken(record: AnyRecord, now: float) -> float:
    """Seconds from the job's start to its end, or until now. Only for a job that `has_run`."""
    return max((record.get("finished_at") or now) - (record["started_at"] or now), 0.0)


def command(record: AnyRecord) -> str:
    return shlex.join(record.get("command") or ())


def delivery(notification: JobNotification) -> str:
    """``sent (e-mail to ann@example.org); not delivered yet (webhook 1 (example.org)): it responded with 503``."""
    parts = [
        _DELIVERY[sent["state"]]
        + f" ({sent['to']})" * (sent["to"] != "-")
        + (f": {sent['error']}" if sent["error"] else "")
        for sent in notification["deliveries"]
    ]
    return "; ".join(parts) or _DELIVERY[notification["state"]]


def _fact(name: str, value: Any) -> str:
    return plain(f"  {name and name + ':':<12} {value}")


def _named(values: dict[str, Any] | None) -> str:
    return " ".join(
        f"{name}={value if isinstance(value, str) else json.dumps(value)}" for name, value in (values or {}).items()
    )


def _when(at: float | None, now: float) -> str | None:
    return f"{clock(at)} ({age(now - at)})" if at else None


def _secrets(secrets: Mapping[str, str]) -> str:
    """The entry that stands for the job's credentials sets no variable."""
    words = (name if to in (name, CREDENTIALS_VARIABLE) else f"{to}={name}" for to, name in secrets.items())
    return " ".join(words)
