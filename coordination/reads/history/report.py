"""Builds the response of ``GET /history`` from the stored rows."""

from __future__ import annotations

import asyncio
import json
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Iterator
from functools import reduce
from math import fsum
from typing import Any, Protocol, cast

from config.credentials import masked_text
from coordination.queue.history import incidents, moments, subjects, totals
from coordination.queue.history.intervals import TIERS
from coordination.queue.history.subjects import OTHERS, Subject
from coordination.queue.history.totals import Totals
from coordination.reads.history import response as r
from coordination.reads.history.stored import HistoryReads, StoredPeriod
from coordination.wording import count, few


class Reader(Protocol):
    """A `QueueReader`, which imports this package."""

    history: HistoryReads


Ask = Callable[[Callable[[Reader], StoredPeriod]], Awaitable[StoredPeriod]]
Steps = dict[int, Totals]  # by their start, oldest first

SLACK_MS = 1_000  # between the times at which a request's `since` and `until` are taken
MOST_NAMED = 5


async def read(ask: Ask, since: float, until: float) -> r.History:
    """The history of a period that ends now. Both times are unix seconds."""
    until_ms = round(until * 1000)
    since_ms, width_ms = axis(round(since * 1000), until_ms)
    stored = await ask(lambda reader: reader.history.since(since_ms))
    return await asyncio.to_thread(build, stored, since_ms, until_ms, width_ms)


def axis(since_ms: int, until_ms: int) -> tuple[int, int]:
    """The start of the first step, and the narrowest width that every subject still has at that time."""
    since_ms = min(max(since_ms, until_ms - TIERS[-1].span_ms, 0), until_ms)
    tier = next(tier for tier in TIERS if until_ms - since_ms <= tier.span_ms + SLACK_MS)
    since_ms = max(since_ms, until_ms - tier.span_ms)
    return since_ms - since_ms % tier.width_ms, tier.width_ms


def build(stored: StoredPeriod, since_ms: int, until_ms: int, width_ms: int) -> r.History:
    """Pure. Anything that a wrong clock has dated after `until_ms` counts in the last step."""
    steps: defaultdict[Subject, Steps] = defaultdict(dict)
    for id, at_ms, body in stored.steps:
        of_subject, start = steps[stored.subjects[id]], min(at_ms, until_ms) // width_ms * width_ms
        amounts = Totals.unpacked(body)
        of_subject[start] = of_subject[start].plus(amounts) if start in of_subject else amounts
    ordered = {subject: dict(sorted(steps[subject].items())) for subject in sorted(steps, key=lambda key: key[1:])}
    capacity = ordered.get(Subject(subjects.CAPACITY), {})
    listed: dict[str, list[Any]] = {type: [] for type in moments.MOST}
    for type, at_ms, fields, _ in stored.moments:
        listed[type].append({"at": at_ms / 1000, **json.loads(fields)})
    return {
        "since": since_ms / 1000,
        "until": until_ms / 1000,
        "step_seconds": width_ms // 1000,
        "recorded_since": None if stored.started_ms is None else stored.started_ms / 1000,
        "work": [_work(*item) for item in ordered.items() if item[0].type in (subjects.KIND, subjects.VARIANT)],
        "capacity": {
            "total": _capacity(_sum(capacity)),
            "steps": [{"at": at_ms / 1000, **_capacity(amounts)} for at_ms, amounts in capacity.items()],
        },
        "names": [_name(*item) for item in ordered.items() if item[0].type == subjects.NAME],
        "publications": listed[moments.PUBLICATION],
        "drops": listed[moments.DROP],
        "definitions": listed[moments.DEFINITION],
        "incidents": [_incident(row, until_ms) for row in stored.incidents],
        "left_out": [*_merged(ordered), *_omitted(stored, since_ms)],
    }


def _sum(steps: Steps) -> Totals:
    return reduce(Totals.plus, steps.values(), Totals({}))


def _work(subject: Subject, steps: Steps) -> r.WorkHistory:
    by, _, name = subject.submitter.partition(" ")
    params = None if subject.variant == OTHERS else json.loads(subject.variant)
    publishes = params.pop(subjects.PUBLISHES, None) if params else None
    return {
        "kind": subject.name,
        "variant": params and {param: masked_text(value) for param, value in params.items()},
        "publishes": publishes,
        "by": cast(r.SubmittedBy, by),
        "name": name or None,
        "total": _work_totals(_sum(steps)),
        "steps": [{"at": at_ms / 1000, **_work_totals(amounts)} for at_ms, amounts in steps.items()],
    }


def _work_totals(amounts: Totals) -> r.WorkTotals:
    counters = amounts.counters
    return {
        "completed": counters.get(totals.COMPLETED, 0),
        "failed": counters.get(totals.FAILED, 0),
        "retried": counters.get(totals.RETRIED, 0),
        "run_seconds": counters.get(totals.RUN_MS, 0) / 1000,
        "gpu_seconds": counters.get(totals.GPU_MS, 0) / 1000,
        "numbers": {
            name: {"count": n, "sum": total, "mean": total / n, "min": least, "max": most, "last": last}
            for name, (n, total, least, most, last) in amounts.numbers.items()
        },
    }


def _capacity(amounts: Totals) -> r.CapacityTotals:
    seconds: defaultdict[str, dict[Any, float]] = defaultdict(dict)
    for counter, ms in sorted(amounts.counters.items()):
        resource, _, use = counter.partition(" ")
        seconds[resource][use] = ms / 1000
    gpus, cpus = seconds[totals.GPU], seconds[totals.CPU]
    return {
        "gpu_seconds": round(fsum(gpus.values()), 3),
        "busy_gpu_seconds": gpus.pop(totals.BUSY, 0.0),
        "idle_gpu_seconds": gpus,
        "cpu_seconds": round(fsum(cpus.values()), 3),
        "busy_cpu_seconds": cpus.pop(totals.BUSY, 0.0),
        "idle_cpu_seconds": cpus,
    }


def _name(subject: Subject, steps: Steps) -> r.NameHistory:
    return {
        "name": subject.name,
        "published": _sum(steps).counters[totals.PUBLISHED],
        "steps": [{"at": at_ms / 1000, "published": step.counters[totals.PUBLISHED]} for at_ms, step in steps.items()],
    }


def _incident(row: tuple[Any, ...], until_ms: int) -> r.Incident:
    type, subject, node, severity, cause, started_ms, ended_ms, lasted_ms, times = row
    return {
        "type": type,
        "subject": subject,
        "node": node or None,
        "severity": severity,
        "cause": cause,
        "started_at": started_ms / 1000,
        "ended_at": None if ended_ms is None else ended_ms / 1000,
        "seconds": (max(until_ms - started_ms, 0) if ended_ms is None else lasted_ms) / 1000,
        "times": times,
    }


def _merged(steps: dict[Subject, Steps]) -> Iterator[str]:
    most = subjects.MOST
    if kinds := sorted({subject.name for subject in steps if subject.variant == OTHERS} - {OTHERS}):
        yield f"some variants of {few(kinds, MOST_NAMED)} are merged, because at most {most[subjects.VARIANT]} are kept"
    for type, plural in ((subjects.KIND, "kinds"), (subjects.NAME, "names")):
        if Subject(type).parent in steps:
            yield f"some {plural} are merged as {OTHERS}, because at most {most[type]} are kept"
    if cut := sorted({subject.name for subject, own in steps.items() if totals.CUT in _sum(own).counters}):
        yield f"{few(cut, MOST_NAMED)}: only {totals.MOST_NUMBERS} numbers of the results are kept"


def _omitted(stored: StoredPeriod, since_ms: int) -> Iterator[str]:
    omitted, names = Counter[str](), defaultdict[str, set[str]](set)
    for type, _, fields, before in stored.moments:
        if before:
            omitted[type] += before
            names[type].add(json.loads(fields).get("name", "jobs.yaml"))
    nouns = {moments.PUBLICATION: "publication", moments.DROP: "dropped version", moments.DEFINITION: "definition"}
    for type, n in omitted.items():
        yield f"the list omits up to {count(n, f'older {nouns[type]}')} of {few(sorted(names[type]), MOST_NAMED)}"
    if any(times > 1 for *_, times in stored.incidents):
        yield f"some incidents are merged, because at most {incidents.MOST_OF_SUBJECT} of one subject are kept"
    if stored.dropped_until_ms and stored.dropped_until_ms >= since_ms:
        yield f"old incidents of the most frequent types are dropped, because at most {incidents.MOST:,} are kept"
