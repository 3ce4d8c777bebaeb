"""The body of ``GET /flows``: the recurring work as a graph of steps and the names that they read and publish."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Annotated, Any, Literal, NamedTuple

from typing_extensions import TypedDict

from config.typed import Place
from coordination.errors import InvalidInput
from coordination.jobs.job import JobSpec
from coordination.jobs.kinds import Kind, Kinds
from coordination.jobs.schedules import ScheduleRecord
from coordination.jobs.states import FINISHED
from coordination.jobs.training_loops import TrainingLoop, name_of
from coordination.jobs.validation import validated
from coordination.leader.auto_submit.iterations import LoopProgress
from coordination.leader.auto_submit.population import KindCounts, SeriesState
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.monitoring import flow_states, players
from coordination.leader.monitoring.flow_states import FlowActivity, PopulatorView, UnfinishedJobs
from coordination.leader.submitting.flows import Flow, flow_of_job, flow_of_series
from coordination.queue.tables.streaks import LOOP, SCHEDULE, SERIES
from coordination.reads.lags import Lag
from coordination.reads.masking import masked_texts
from coordination.reads.reader import QueueReader
from coordination.reads.streaks import Unstarted
from coordination.responses import At, says

MOST_STEPS = 60
MOST_VARIANTS = 100  # of one kind
MOST_EXPLAINED = 20  # pending jobs, because each is compared with every node
_STARTED = ("claimed", "running")


class TriggerProgress(TypedDict):
    name: str
    unused: Annotated[int, says("number of new versions, counted no further than `needed`")]
    needed: int


class FlowVariant(FlowActivity):
    """One combination of a kind's `vary`. A loop or a schedule has one variant."""

    params: dict[str, str]
    reads: list[str]
    publishes: list[str]
    triggers: list[TriggerProgress]
    lags: Annotated[list[Lag], says("only for a kind with `pending`: one for each name whose newest version it reads")]


class FlowStep(TypedDict):
    type: Literal["kind", "loop", "schedule"]
    name: str
    kinds: Annotated[list[str], says("the kinds of its jobs")]
    publish_if: Annotated[Any, says("the condition for its publications; null: none")]
    next_due_at: Annotated[At | None, says("only for a schedule")]
    variants: Annotated[list[FlowVariant], says("the stopped ones are kept if there are too many")]
    omitted_variants: int


class FlowName(TypedDict):
    name: str
    template: Annotated[str, says("the name as the definition writes it, such as `best-{size}`")]
    version: Annotated[int | None, says("the newest; null if there is none")]
    created_at: At | None


class Flows(TypedDict):
    steps: list[FlowStep]
    omitted_steps: int
    names: list[FlowName]
    recurring_jobs: Annotated[int, says("number of unfinished jobs of the populator, loops and schedules")]
    other_jobs: Annotated[int, says("number of the other unfinished jobs")]


async def gather(dispatcher: Dispatcher, populator: PopulatorView) -> Flows:
    """On the leader."""
    flows = await dispatcher.ask(partial(read, dispatcher.kinds, populator))
    variants = (variant for step in flows["steps"] for variant in step["variants"])
    queued = list(
        islice((variant for variant in variants if variant["state"] == "queued" and variant["job"]), MOST_EXPLAINED)
    )
    records = await dispatcher.ask(lambda reader: [reader.job(job["job"] or "", history=False) for job in queued])
    scans: dict[str, list[Any]] = {}
    for variant, record in zip(queued, records, strict=True):
        if record is not None and record["state"] == "pending":
            reason = dispatcher.waiting.diagnose(record, cache=scans)
            variant["why"], variant["why_code"] = masked_texts(reason.says), reason.code
    return flows


def read(kinds: Kinds, populator: PopulatorView, reader: QueueReader) -> Flows:
    """The passwords of URLs are masked throughout, as they are in job records and in the history."""
    graph = _Graph(kinds, populator, reader)
    schedules = reader.schedules()
    steps = list(islice(graph.steps(schedules), MOST_STEPS))
    declared = sum(kind.populate is not None for kind in kinds.by_name.values()) + len(kinds.loops) + len(schedules)
    shown = {
        name for step in steps for variant in step["variants"] for name in (*variant["reads"], *variant["publishes"])
    }
    unfinished = [(kind, group, jobs) for state, kind, group, jobs in reader.counts() if state not in FINISHED]
    loops = set(map(name_of, kinds.loops))
    without_series = sum(jobs for kind, group, jobs in unfinished if kind == "command" and group in loops)
    recurring = reader.series.count_recurring() + without_series
    flows: Flows = {
        "steps": steps,
        "omitted_steps": declared - len(steps),
        "names": [graph.name(name) for name in sorted(shown)],
        "recurring_jobs": recurring,
        "other_jobs": max(sum(jobs for _, _, jobs in unfinished) - recurring, 0),
    }
    return masked_texts(flows)


class _Work(NamedTuple):
    """What the definition says about the jobs of a variant."""

    flows: list[Flow]
    condition: Any = None  # the first `publish_if` of a loop or schedule
    mistake: str = ""  # why it is invalid, in which case it has no flows


class _Graph:
    """Builds the steps from one state of the queue."""

    def __init__(self, kinds: Kinds, populator: PopulatorView, reader: QueueReader) -> None:
        self._kinds, self._populator, self._reader = kinds, populator, reader
        self._streaks = {(streak.type, streak.name): streak for streak in reader.streaks.all()}
        self._of_series = Counter(reader.series.unfinished())
        self._of_schedules = Counter(reader.series.unfinished_of_schedules())
        self._of_groups = Counter[tuple[str, str]]()
        for state, _kind, group, jobs in reader.counts():
            self._of_groups[group, state] += 0 if state in FINISHED else jobs
        self._oldest_of_series = {work.name: work for work in reader.streaks.unstarted_of_series()}
        self._oldest_of_schedules = {work.name: work for work in reader.streaks.unstarted_of_schedules()}
        self._templates: dict[str, str] = {}  # by name

    def steps(self, schedules: Iterable[ScheduleRecord]) -> Iterator[FlowStep]:
        yield from (self._of_kind(name, kind) for name, kind in self._kinds.by_name.items() if kind.populate)
        yield from (self._of_loop(name, loop) for name, loop in self._kinds.loops.items())
        yield from map(self._of_schedule, schedules)

    def name(self, name: str) -> FlowName:
        newest = self._reader.files.find(name, 0)
        return {
            "name": name,
            "template": self._templates.get(name, name),
            "version": newest.version if newest else None,
            "created_at": newest.at_ms / 1000 if newest else None,
        }

    def _of_kind(self, name: str, kind: Kind) -> FlowStep:
        counts, variants = self._populator.counts.get(name, KindCounts()), []
        for params in kind.combinations():
            series, work = kind.series(name, params), _guarded(partial(_work_of_series, name, kind, params))
            jobs = _jobs(self._of_series, series.key, self._oldest_of_series.get(series.key))
            streak = self._streaks.get((SERIES, series.key))
            activity = flow_states.of_series(name, kind, series.key, self._populator, jobs, streak)
            variant = _variant(activity, work)
            variant["params"] = dict(series.params)
            for files, (unused, needed) in counts.series.get(series.key, SeriesState()).unused.items():
                variant["triggers"].append({"name": files, "unused": unused, "needed": needed})
            variants.append(variant)
            for flow in work.flows:
                variant["lags"] += players.lags_of(self._reader, kind, series.key, flow)
                for reading in flow.readings:
                    self._templates.setdefault(reading.name, reading.template)
                self._templates[flow.publishes] = kind.publish or ""
        if len(variants) > MOST_VARIANTS:
            variants.sort(key=lambda variant: variant["state"] != "stopped")
        return _step("kind", name, [name], variants, kind.publish_if)

    def _of_loop(self, name: str, loop: TrainingLoop) -> FlowStep:
        group = name_of(name)
        oldest = next(iter(self._reader.streaks.unstarted_of_loop(group)), None)
        is_over = LoopProgress.of(loop, self._reader.files.find(group, 0)).is_enough(loop)
        jobs, streak = _jobs(self._of_groups, group, oldest), self._streaks.get((LOOP, group))
        activity = flow_states.of_loop(group, self._populator, jobs, streak, is_over=is_over)
        work = _guarded(lambda: self._work_of_jobs(("loops", name), loop.jobs))
        variant = _variant(activity, work)
        variant["reads"].append(group)
        variant["publishes"].append(group)
        return _step("loop", name, [flow.kind for flow in work.flows], [variant], work.condition)

    def _of_schedule(self, row: ScheduleRecord) -> FlowStep:
        name, job = row["name"], row["schedule"]["job"]
        work = _guarded(lambda: self._work_of_jobs(("schedules", name), [validated(JobSpec, job)]))
        jobs = _jobs(self._of_schedules, name, self._oldest_of_schedules.get(name))
        variant = _variant(flow_states.of_schedule(row, jobs, self._streaks.get((SCHEDULE, name))), work)
        step = _step("schedule", name, [flow.kind for flow in work.flows], [variant], work.condition)
        return step | {"next_due_at": row["next_due_at"]}

    def _work_of_jobs(self, place: Place, jobs: Sequence[JobSpec]) -> _Work:
        conditions = (job.publish_if or self._kinds.by_name[self._kinds.canonical(job.kind)].publish_if for job in jobs)
        return _Work([flow_of_job(place, job, self._kinds) for job in jobs], next(filter(None, conditions), None))


def _work_of_series(name: str, kind: Kind, params: dict[str, Any]) -> _Work:
    return _Work([flow_of_series(name, kind, params)])


def _guarded(describe: Callable[[], _Work]) -> _Work:
    """A node's own file need not have been checked, and a schedule may have been set under another definition."""
    try:
        return describe()
    except (InvalidInput, ValueError) as error:
        return _Work([], mistake=f"its jobs cannot be submitted: {error}")


def _jobs(unfinished: Counter[tuple[str, str]], key: str, oldest: Unstarted | None) -> UnfinishedJobs:
    running = sum(unfinished[key, state] for state in _STARTED)
    return UnfinishedJobs(running, unfinished[key, "pending"] + unfinished[key, "waiting"], oldest)


def _variant(activity: FlowActivity, work: _Work) -> FlowVariant:
    if work.mistake:
        state = activity["state"] if activity["state"] in ("off", "done") else "stopped"
        activity = {**activity, "state": state, "why": work.mistake, "job": None}
    return {
        "params": {},
        **activity,
        "reads": list(dict.fromkeys(reading.name for flow in work.flows for reading in flow.readings)),
        "publishes": list(dict.fromkeys(flow.publishes for flow in work.flows if flow.publishes)),
        "triggers": [],
        "lags": [],
    }


def _step(
    type: Literal["kind", "loop", "schedule"], name: str, kinds: list[str], variants: list[FlowVariant], publish_if: Any
) -> FlowStep:
    return {
        "type": type,
        "name": name,
        "kinds": list(dict.fromkeys(kinds)),
        "publish_if": publish_if,
        "next_due_at": None,
        "variants": variants[:MOST_VARIANTS],
        "omitted_variants": max(len(variants) - MOST_VARIANTS, 0),
    }
