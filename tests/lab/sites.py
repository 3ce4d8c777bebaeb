"""Moves the lab's machines far apart: sites with a round trip for each pair, packet loss, and slow links.

    sites = {"eu": [lab["box-1"]], "us": [lab["box-2"], lab["box-3"]]}
    home = Link(upload_megabits=5, download_megabits=20)
    with far_apart(lab, sites, {("eu", "us"): 0.08}, loss=0.01, links={lab["box-3"]: home}):
        ...

Each site is a bridge, and so is each machine with a slow link. Only the frames between bridges pass through
`tests.lab.delay_line`. A machine returns to its bridge after a power cut.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass

from tests.lab import delay_line
from tests.lab.delay_line import Bottleneck, Segment
from tests.lab.lab import Lab
from tests.lab.machine import Machine


@dataclass(frozen=True, kw_only=True)
class Link:
    """A machine's connection to its site. A full upload queue delays every packet that the machine sends."""

    upload_megabits: float = math.inf
    download_megabits: float = math.inf
    upload_queue_seconds: float = 2.0
    download_queue_seconds: float = 0.2


@contextmanager
def far_apart(
    lab: Lab,
    sites: Mapping[str, Sequence[Machine]],
    round_trip_seconds: Mapping[tuple[str, str], float],
    *,
    loss: float = 0.0,
    links: Mapping[Machine, Link] | None = None,
    seed: int = 0,
    congestion_control: str = "cubic",
) -> Iterator[None]:
    """Machines that no site names are at the first one. `loss` is the share of packets lost between two sites, in each
    direction. New connections use `congestion_control`, whose default is that of Debian and Ubuntu."""
    links = links or {}
    site_of = {machine: site for site, machines in sites.items() for machine in machines}
    places = [(site, set(machines) - set(links), Link()) for site, machines in sites.items()]
    places += [(site_of.get(machine, next(iter(sites))), {machine}, link) for machine, link in links.items()]
    round_trips = {(site, site): 0.0 for site in sites}
    for (first, second), seconds in round_trip_seconds.items():
        round_trips[first, second] = seconds
        round_trips[second, first] = seconds
    segments = [
        Segment(
            machine_numbers=[machine.spec.number for machine in machines],
            delay_seconds=[round_trips[site, other] / 2 for other, _, _ in places],
            loss=[0.0 if other == site else loss for other, _, _ in places],
            upload=Bottleneck(link.upload_megabits * 1e6, link.upload_queue_seconds),
            download=Bottleneck(link.download_megabits * 1e6, link.download_queue_seconds),
        )
        for site, machines, link in places
    ]
    with lab.switch.routed(congestion_control), _divided(lab, segments, single_packets=bool(loss or links), seed=seed):
        yield


def slow_link(
    lab: Lab, machine: Machine, *, round_trip_seconds: float, bits_per_second: float
) -> AbstractContextManager[None]:
    """Put one machine far from all others, on a link that loses nothing."""
    delays = [round_trip_seconds / 2] * 2
    others = Segment([], delays, [0, 0], upload=Bottleneck(bits_per_second))
    alone = Segment([machine.spec.number], delays, [0, 0], upload=Bottleneck(bits_per_second))
    return _divided(lab, [others, alone], single_packets=False, seed=0)


@contextmanager
def _divided(lab: Lab, segments: Sequence[Segment], *, single_packets: bool, seed: int) -> Iterator[None]:
    with ExitStack() as stack:
        taps = [stack.enter_context(lab.switch.segment(index, single_packets)) for index in range(len(segments))]
        stack.enter_context(delay_line.running(segments, taps, seed))
        for index, segment in enumerate(segments):
            for number in segment.machine_numbers:
                lab.switch.move(number, index)
                stack.callback(lab.switch.move, number, 0)
        yield
