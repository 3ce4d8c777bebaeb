"""Derives the `KeepRules` that a definition asks for, and those that apply until a deletion is allowed. Pure."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache, lru_cache

from coordination.errors import InvalidInput
from coordination.jobs.job import JobSpec
from coordination.jobs.kinds import Kinds
from coordination.jobs.series import JobSeries
from coordination.jobs.training_loops import name_of
from coordination.jobs.values import choices, name_params
from coordination.leader.submitting.flows import Flow, flow_of_job, flows_of
from coordination.queue.tables.definition import KEPT_VERSIONS, Applied
from coordination.queue.versions.keep_rules import FormerNames, KeepRules
from coordination.reads.keep_changes import Losses

Numbers = frozenset[tuple[str, int]]  # versions, by name and number


def of_definition(kinds: Kinds, history: Sequence[Applied], in_force: int) -> KeepRules:
    """`history` has the stored definitions. What they name stays, so that the cluster can revert to each. Blocks."""
    keeps = {name: kind.keep for name, kind in kinds.by_name.items() if name != "command" or kind.keep}
    flows = _flows(kinds)
    rules = KeepRules(
        keeps=keeps,
        former_names={name: sorted(kind.aliases) for name, kind in kinds.by_name.items() if kind.aliases},
        readers=_readers_of_new(kinds),
        definitions=[0, *sorted(applied.version for applied in history)] if keeps or kinds.loops else (),
        in_force=in_force,
        continued=sorted({*_continued(flows), *map(name_of, kinds.loops)}),
    )
    return _with_numbers(rules, _numbers(flows).union(*(_numbers_in(applied.text) for applied in history)))


def completed(rules: KeepRules, kinds: Kinds, schedules: Iterable[str], earlier: KeepRules) -> KeepRules:
    """Adds what the bodies of users' `schedules` name, and the renamings that the `earlier` rules knew."""
    numbers = frozenset[tuple[str, int]]().union(*(_numbers_of_schedule(kinds, body) for body in schedules))
    return _with_numbers(rules, numbers)._replace(former_names=_former_names(rules, earlier))


def without_losses(rules: KeepRules, earlier: KeepRules, losses: Losses) -> KeepRules:
    """Keeps the earlier rules for the kinds and names that would lose something."""
    keeps, former_names, readers = dict(rules.keeps), dict(rules.former_names), dict(rules.readers)
    for kind in losses.kinds:
        keeps[kind] = larger_keep(earlier.keeps.get(kind), keeps[kind])
        if kind in earlier.keeps:
            former_names[kind] = earlier.former_names.get(kind, ())
    for name in losses.versions.keys() & earlier.readers.keys():
        readers[name] = sorted({*earlier.readers[name], *readers.get(name, ())})
    return rules._replace(keeps=keeps, former_names=former_names, readers=readers)


def larger_keep(one: int | None, other: int | None) -> int | None:
    return None if one is None or other is None else max(one, other)


def _former_names(rules: KeepRules, earlier: KeepRules) -> FormerNames:
    """A renaming outlasts its alias, and works in both directions, so that a revert finds the kind's state too."""
    found = {kind: set(aliases) for kind, aliases in rules.former_names.items()}
    for kind, aliases in earlier.former_names.items():
        family = {kind, *aliases}
        heirs = [name for name in rules.keeps if family & {name, *rules.former_names.get(name, ())}]
        if len(heirs) == 1:
            found.setdefault(heirs[0], set()).update(family - {heirs[0]})
        elif not heirs:  # the kind may come back under any of its names
            found[kind] = set(aliases)
    return {kind: sorted(names) for kind, names in found.items()}


def _flows(kinds: Kinds) -> list[Flow]:
    """A node's own file need not have passed `checks.check`."""
    with suppress(InvalidInput, ValueError):
        return flows_of(kinds)
    return []


def _readers_of_new(kinds: Kinds) -> Mapping[str, list[JobSeries]]:
    readers = defaultdict(set)
    for name, kind in kinds.by_name.items():
        for params in kind.combinations() if kind.trigger else ():
            with suppress(ValueError):  # the populator reports that the kind cannot be submitted
                inputs = name_params.filled_inputs(kind.inputs | kind.follow, kind.param_texts(params))
                for choice in filter(None, map(choices.parse, inputs.values())):
                    if choice.form == choices.NEW:
                        readers[choice.name].add(kind.series(name, params))
    return {name: sorted(of_name) for name, of_name in readers.items()}


def _continued(flows: Sequence[Flow]) -> Iterator[str]:
    """The names of which automatic jobs read one version, and whose next version comes from what those jobs publish."""
    publishing = [flow for flow in flows if flow.is_automatic and flow.publishes]
    leads_to = defaultdict(set)
    for flow in publishing:
        for reading in flow.readings:
            leads_to[reading.name].add(flow.publishes)

    @cache
    def reached_from(start: str) -> set[str]:
        reached, waiting = {start}, [start]
        while waiting:
            new = leads_to[waiting.pop()] - reached
            reached |= new
            waiting += new
        return reached

    for flow in publishing:
        yield from (read.name for read in flow.readings if read.follows and read.name in reached_from(flow.publishes))


def _numbers(flows: Iterable[Flow]) -> Numbers:
    return frozenset((reading.name, reading.number) for flow in flows for reading in flow.readings if reading.number)


@lru_cache(maxsize=2 * KEPT_VERSIONS)
def _numbers_in(text: str) -> Numbers:
    with suppress(InvalidInput):  # it may be of a later release
        return _numbers(_flows(Kinds.parse(text, is_accepted=True)))
    return frozenset()


@lru_cache(maxsize=4_096)
def _numbers_of_schedule(kinds: Kinds, body: str) -> Numbers:
    with suppress(InvalidInput, ValueError):  # its kind may have been removed
        return _numbers([flow_of_job((), JobSpec.model_validate(json.loads(body)["job"]), kinds)])
    return frozenset()


def _with_numbers(rules: KeepRules, numbers: Numbers) -> KeepRules:
    by_name = defaultdict(set, {name: set(of_name) for name, of_name in rules.numbers.items()})
    for name, number in numbers:
        by_name[name].add(number)
    return rules._replace(numbers={name: sorted(of_name) for name, of_name in by_name.items()})
