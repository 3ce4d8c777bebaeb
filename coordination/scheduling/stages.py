"""The stage of each kind in the chains that triggers form, as in players, training, gauntlet. Pure.

At equal priority, a later stage goes first. That cannot starve the earlier stages, because each job of a later stage
uses up versions that only they can publish. A kind that could trigger itself for ever therefore stays in stage 0, and
so does one that only uploads trigger.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from contextlib import suppress
from typing import NamedTuple

from coordination.errors import InvalidInput
from coordination.jobs.grids import fill
from coordination.jobs.kinds import Kinds


class Stages(NamedTuple):
    by_kind: Mapping[str, int]  # without the kinds of stage 0
    triggering: frozenset[str]  # the kinds whose jobs can make a triggered job due by ending


def stages_of(kinds: Kinds) -> Stages:
    triggered = {name for name, kind in kinds.by_name.items() if kind.trigger}
    if not triggered:
        return Stages({}, frozenset())
    publishers = _publishers(kinds)
    sources = {name: [publishers[files] for files in _trigger_names(kinds, name)] for name in triggered}
    stages = dict.fromkeys(kinds.by_name.keys() - triggered, 0)
    while found := _next_stages(sources, stages):
        stages |= found
    triggering = triggered.union(*(source for its in sources.values() for source in its))
    return Stages({name: stage for name, stage in stages.items() if stage}, frozenset(triggering))


def _next_stages(sources: Mapping[str, list[set[str]]], stages: Mapping[str, int]) -> dict[str, int]:
    """The stages that follow from the known ones. `sources` has the publishers of each name in a kind's trigger.

    In a cycle, one name from outside is enough, because a trigger needs new versions of all its names.
    """
    known = {
        name: [source for source in its if source <= stages.keys()]
        for name, its in sources.items()
        if name not in stages
    }
    ready = [name for name, its in known.items() if len(its) == len(sources[name])]
    return {
        name: 1 + max((stages[kind] for source in known[name] for kind in source), default=-1)
        for name in ready or [name for name, its in known.items() if its]
    }


def _publishers(kinds: Kinds) -> defaultdict[str, set[str]]:
    """The kinds that publish each name."""
    publishers = defaultdict[str, set[str]](set)
    for name, kind in kinds.by_name.items():
        for params in kind.combinations() if kind.publish else ():
            publishers[fill(kind.publish or "", kind.param_texts(params))].add(name)
    return publishers


def _trigger_names(kinds: Kinds, name: str) -> set[str]:
    kind, names = kinds.by_name[name], set[str]()
    for params in kind.combinations():
        with suppress(InvalidInput):  # the populator reports that
            names.update(kind.trigger_of(kind.series(name, params)))
    return names
