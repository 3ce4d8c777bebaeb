"""Finds the valid definitions under which a fleet would stall, learn nothing or fill its disks. Pure.

A mistake is an error in a file that is applied. It is a warning in a node's own file, and in a version to which the
cluster returns.
"""

from __future__ import annotations

import difflib
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from config.typed import Place, join
from coordination.jobs.job import JobSpec
from coordination.jobs.kinds import Kinds
from coordination.jobs.training_loops import ITERATION
from coordination.jobs.values import choices
from coordination.leader.submitting.flows import Flow, flow_of_series
from coordination.queue.tables.files import MAX_VERSIONS
from coordination.wording import param_text

PAIRED = "vary: [{run: a, lr: 0.1}, {run: b, lr: 0.2}]"


class Mistake(NamedTuple):
    place: Place
    field: str
    text: str
    is_certain: bool = True  # otherwise it is only ever a warning
    missing_name: str = ""  # if the mistake is that this name has no version

    def __str__(self) -> str:
        return f"{join(*self.place)}.{self.field}: {self.text}"


class _Publishers:
    """Finds the flows that may publish a name."""

    def __init__(self, flows: Iterable[Flow] = ()) -> None:
        self.by_name: defaultdict[str, list[Flow]] = defaultdict(list)
        self._with_free_params: list[Flow] = []
        for flow in flows:
            self.add(flow)

    def add(self, flow: Flow) -> None:
        if flow.publishes:
            (self._with_free_params if "{" in flow.publishes else self.by_name[flow.publishes]).append(flow)

    def of(self, name: str) -> list[Flow]:
        return [*self.by_name.get(name, ()), *(flow for flow in self._with_free_params if flow.may_publish(name))]


def mistakes_in(kinds: Kinds, flows: Sequence[Flow], existing: Collection[str]) -> list[Mistake]:
    """`existing` has those names, and `NAME@TAG`s, among the flows' readings that have a version, and each
    `NAME@NUMBER` that exists or is yet to come. Returns one mistake for each field."""
    publishers = _Publishers(flows)
    found: dict[tuple[Place, str], Mistake] = {}
    for mistake in (
        *_unpublished_names(flows, publishers, existing),
        *_missing_tags(flows, existing),
        *_deleted_numbers(flows, existing),
        *_cycles(flows, publishers, existing),
        *_short_keeps(kinds, flows, publishers),
        *_missing_keeps(kinds),
        *_keeps_without_effect(kinds, flows),
        *_too_many_versions(kinds, flows),
        *_shared_models(kinds, flows),
        *_unserved_variants(kinds),
        *_fixed_seeds(kinds),
        *_misspelled_ends(kinds),
    ):
        earlier = found.get(key := (mistake.place, mistake.field))
        found[key] = mistake if earlier is None or mistake.is_certain > earlier.is_certain else earlier
    return list(found.values())


def _unpublished_names(flows: Sequence[Flow], publishers: _Publishers, existing: Collection[str]) -> Iterator[Mistake]:
    """Users may upload what is read through ``@new``, so that is a mistake only if it resembles a published name."""
    reported = set()
    for flow in flows:
        inboxes = {reading.name for reading in flow.readings if reading.form == choices.NEW}
        fields = {reading.name: reading.field for reading in flow.readings}
        for name, field in fields.items() if flow.is_automatic else ():
            if name in existing or publishers.of(name) or flow.place in reported:
                continue
            near = difflib.get_close_matches(name, publishers.by_name.keys() - {flow.publishes}, 1, cutoff=0.75)
            problem = f"nothing publishes {name!r}, and it has no version"
            remedy = f"if users upload it, put its first version with p2pctl files put PATH {name}"
            is_certain = bool(near) or name not in inboxes
            if is_certain:
                reported.add(flow.place)
            hint = f"the most similar name is {near[0]!r}; " if near else ""
            yield Mistake(flow.place, field, f"{problem}; {hint}{remedy}", is_certain, name)


def _missing_tags(flows: Sequence[Flow], existing: Collection[str]) -> Iterator[Mistake]:
    """A user may add the tag later, unless it is a misspelled form."""
    for flow in flows:
        for name, field, form, *_ in flow.readings if flow.is_automatic else ():
            if form and choices.is_tag(form) and f"{name}@{form}" not in existing:
                is_typo = bool(difflib.get_close_matches(form.lower(), [choices.LATEST], cutoff=0.75))
                hint = "did you mean @latest, or a window such as @last2000?" if is_typo else "its jobs wait for one"
                yield Mistake(flow.place, field, f"no version of {name!r} has the tag {form!r}; {hint}", is_typo)


def _deleted_numbers(flows: Sequence[Flow], existing: Collection[str]) -> Iterator[Mistake]:
    for flow in flows:
        for reading in flow.readings:
            if reading.number and (version := f"{reading.name}@{reading.number}") not in existing:
                problem = f"{version} was deleted or withdrawn; p2pctl files show {reading.name} lists the versions"
                yield Mistake(flow.place, reading.field, problem, missing_name=version)


def _cycles(flows: Sequence[Flow], publishers: _Publishers, existing: Collection[str]) -> Iterator[Mistake]:
    started = _Publishers()

    def awaited(flow: Flow) -> list[tuple[str, str]]:
        """A name that nothing publishes is another mistake."""
        required = ((reading.name, reading.field) for reading in flow.readings if reading.is_required)
        return [
            (name, field)
            for name, field in required
            if name not in existing and publishers.of(name) and not started.of(name)
        ]

    waiting = list(flows)
    while ready := {flow for flow in waiting if not awaited(flow)}:
        waiting = [flow for flow in waiting if flow not in ready]
        for flow in ready:
            started.add(flow)
    for flow in waiting:
        if flow.is_automatic:
            name, field = awaited(flow)[0]
            makers = ", ".join(sorted({join(*maker.place) for maker in publishers.of(name)}))
            problem = f"it cannot start before {name!r} has a version, and neither can what publishes that ({makers})"
            waits = any(reading.is_awaited and reading.name == name for reading in flow.readings)
            remedy = (
                f"let it `follow` {name}@last2"
                if waits and flow.publishes
                else "start one kind with `pending` and @latest"
            )
            yield Mistake(flow.place, field, f"{problem}; {remedy}, or put a version")


def _short_keeps(kinds: Kinds, flows: Sequence[Flow], publishers: _Publishers) -> Iterator[Mistake]:
    for flow in flows:
        for reading in flow.readings:
            for maker in publishers.of(reading.name):
                keep = kinds.by_name[maker.kind].keep
                if maker.is_automatic and keep is not None and keep < reading.versions:
                    needs = (
                        f"{join(*flow.place)}.{reading.field} needs {reading.versions:,} versions of {reading.name!r}"
                    )
                    yield Mistake(("kinds", maker.kind), "keep", f"it is {keep:,}, but {needs}")


def _missing_keeps(kinds: Kinds) -> Iterator[Mistake]:
    for name, kind in kinds.by_name.items():
        rule = kind.populate
        is_endless = rule is not None and rule.total is None and bool(rule.pending or rule.after)
        if is_endless and kind.keep is None and (kind.publish or (kind.outputs and not kind.service)):
            problem = "its jobs leave outputs and are submitted without end, so they would fill the disks"
            yield Mistake(("kinds", name), "populate", f"{problem}; add `keep`, the number of them to keep")


def _keeps_without_effect(kinds: Kinds, flows: Sequence[Flow]) -> Iterator[Mistake]:
    for flow in flows:
        if flow.is_automatic and "{" in flow.publishes and kinds.by_name[flow.kind].keep is not None:
            problem = f"it counts the versions of each name, so it deletes none of {flow.publishes!r}"
            yield Mistake(("kinds", flow.kind), "keep", f"{problem}; publish all under one name")


def _too_many_versions(kinds: Kinds, flows: Sequence[Flow]) -> Iterator[Mistake]:
    kept = {}
    for name in {flow.kind for flow in flows if flow.is_automatic and flow.publishes}:
        kind = kinds.by_name[name]
        rule = kind.populate
        versions = (kind.keep or 0) * kind.variants.count
        kept[name] = versions if rule is None or rule.total is None else min(versions, rule.total)
    if (total := sum(kept.values())) > MAX_VERSIONS:
        name = max(sorted(kept), key=kept.__getitem__)
        problem = f"the kinds keep {total:,} versions over all their variants, and this one {kept[name]:,}"
        yield Mistake(("kinds", name), "keep", f"{problem}, but a cluster has room for {MAX_VERSIONS:,}; lower it")


def _shared_models(kinds: Kinds, flows: Sequence[Flow]) -> Iterator[Mistake]:
    """Variants may share a name that is read as a window. They may also compete for one through a gate, if each brings
    a candidate of its own."""
    readings = [reading for flow in flows for reading in flow.readings]
    windows = {reading.name for reading in readings if choices.is_window(reading.form) and reading.field != "follow"}
    models = {reading.name for reading in readings if reading.follows and not reading.is_tag} - windows
    for name, kind in kinds.by_name.items():
        if kind.populate is None or not kind.publish:
            continue
        by_name: defaultdict[str, list[tuple[dict[str, Any], Flow]]] = defaultdict(list)
        for params in kind.combinations():
            flow = flow_of_series(name, kind, params)
            by_name[flow.publishes].append((params, flow))
        for published, variants in by_name.items():
            (params, flow), readings_differ = variants[0], len({flow.readings for _, flow in variants}) > 1
            continues = any(reading.follows and reading.name == published for reading in flow.readings)
            competes = continues and kind.publish_if is not None and readings_differ
            if len(variants) > 1 and (continues or published in models) and not competes:
                differing = sorted(key for key in params if len({param_text(other[key]) for other, _ in variants}) > 1)
                problem = f"its variants differ in {' and '.join(differing)}, but overwrite each other's {published!r}"
                remedy = f"put {{{differing[0]}}} into that name, or pair the values, with one row for each name"
                yield Mistake(("kinds", name), "publish", f"{problem}; {remedy}, as in {PAIRED}")


def _unserved_variants(kinds: Kinds) -> Iterator[Mistake]:
    """Jobs take turns with the variants, but an instance keeps its own."""
    for name, kind in kinds.by_name.items():
        served = len({kind.series(name, params) for params in kind.instances})
        if 0 < served < kind.variants.count:
            problem = f"its instances would run only {served:,} of its {kind.variants.count:,} variants"
            yield Mistake(("kinds", name), "populate.pending", f"{problem}, because each keeps one; raise it")


def _misspelled_ends(kinds: Kinds) -> Iterator[Mistake]:
    for name, loop in kinds.loops.items():
        for key in difflib.get_close_matches(ITERATION, loop.until.keys() - {ITERATION}, cutoff=0.8):
            yield Mistake(
                ("loops", name), f"until.{key}", f"it would be a number in a result; did you mean `{ITERATION}`?"
            )


def _fixed_seeds(kinds: Kinds) -> Iterator[Mistake]:
    """Only the populator fills a `seed_param`."""
    for name, loop in kinds.loops.items():
        for number, job in enumerate(loop.jobs):
            rule = kinds.by_name[kinds.canonical(job.kind)].populate
            if rule is not None and rule.seed_param is not None and (missing := _unused_counters(job, rule.seed_param)):
                example = "{iteration}000{array_index}" if job.is_array else "{iteration}"
                problem = f"its jobs get the same {rule.seed_param} for each {missing}; only the populator varies it"
                remedy = f'give it as in params: {{{rule.seed_param}: "{example}"}}'
                yield Mistake(("loops", name, "jobs", number), "params", f"{problem}; {remedy}")


def _unused_counters(job: JobSpec, seed_param: str) -> str:
    """Those of a loop's counters that a job's seed does not depend on, in words."""
    if job.command is not None and not any(f"{{{seed_param}}}" in word for word in job.command):
        return ""
    seed = str(job.params.get(seed_param, ""))
    counters = {"iteration": True, "array_index": job.array is not None}
    return " and ".join(name for name, applies in counters.items() if applies and f"{{{name}}}" not in seed)
