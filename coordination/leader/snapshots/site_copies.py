"""Chooses the snapshots that are copied to another site, as often as the link allows. Pure.

A job may save faster than its snapshots cross to the other site. If each new one replaced the previous one, none would
ever arrive. The queue therefore keeps two more: the newest that has *arrived*, and the one that is *crossing*. When
that one has arrived, the job's newest snapshot is the next to cross.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from itertools import takewhile
from typing import NamedTuple

Roots = tuple[str, ...]  # the trees from which a snapshot is restored, one for each member


class SiteCopies(NamedTuple):
    """Of one job. Either may be empty."""

    arrived: Roots = ()
    crossing: Roots = ()


def next_site_copies(
    before: Mapping[str, SiteCopies], snapshots: Mapping[str, Sequence[Roots]], has_arrived: Callable[[str], bool]
) -> dict[str, SiteCopies]:
    """By job. `snapshots` has those of each job that can be restored, the best first.

    The jobs take turns on the link: one whose snapshot has just arrived moves to the end of the result."""
    result, served = dict[str, SiteCopies](), dict[str, SiteCopies]()
    for job in (job for job in {**before, **snapshots} if job in snapshots):
        ranking, earlier = snapshots[job], before.get(job, SiteCopies())
        newer = list(takewhile(lambda roots: not all(map(has_arrived, roots)), ranking))
        # One that had arrived is still kept while its site is away, because that site may return.
        arrived = earlier.arrived if earlier.arrived in newer else next(iter(ranking[len(newer) :]), ())
        crossing = earlier.crossing if earlier.crossing in newer else next(iter(newer), ())
        (result if arrived == earlier.arrived else served)[job] = SiteCopies(arrived, crossing)
    return result | served
