"""The fleet, the workload and the faults of a run. Each seed enables a different subset of them (swarm testing)."""

from __future__ import annotations

import random
from typing import NamedTuple

from tests.simulation.copies.world import GB, LASTING, MB, POOL, SPOT

HOUR, DAY = 3600.0, 86_400.0
FAULTS = ("outage", "site outage", "reboot", "departure", "preemption", "lost machine", "lost site", "full disk")


class Place(NamedTuple):
    """Of one node. It has a machine of its own unless `machine` names one."""

    site: str
    machine: str = ""
    zone: str = ""
    kind: str = LASTING
    capacity_bytes: int = 1000 * GB
    wish: bool | None = None  # to vote
    is_dialable: bool = True


class Scenario(NamedTuple):
    """The default has no random workload and no random faults, so that a test can script them."""

    places: tuple[Place, ...]
    seed: int = 0
    voters: int = 3
    standbys: int = 1
    far_rate: float = 2 * MB  # bytes per second between two sites
    seconds: float = 0.0  # for which the random workload and faults last
    job_seconds: float = 600.0  # the mean time between two completions
    fault_seconds: float = HOUR  # the mean time between two faults
    long_job_seconds: float = 0.0  # the mean time between the starts of two long jobs; 0 for none
    faults: tuple[str, ...] = ()


def at_sites(sites: str, **place: object) -> tuple[Place, ...]:
    """One node for each letter, which is its site."""
    return tuple(Place(site, **place) for site in sites)


def draw(seed: int, seconds: float = 6 * HOUR) -> Scenario:
    rng = random.Random(f"scenario {seed}")
    return Scenario(
        _draw_places(rng),
        seed,
        voters=rng.choice((3, 3, 5)),
        standbys=rng.choice((0, 1, 1)),
        far_rate=rng.choice((1, 2, 10)) * MB,
        seconds=seconds,
        fault_seconds=rng.choice((600.0, 1800.0, HOUR)),
        long_job_seconds=rng.choice((0.0, 6 * HOUR)),
        faults=tuple(fault for fault in FAULTS if rng.random() < 0.6),
    )


def _draw_places(rng: random.Random) -> tuple[Place, ...]:
    sites = "abc"[: rng.randint(1, 3)]
    labelled, transient, small, shared = (rng.choice((0.0, 0.0, share)) for share in (1.0, 0.5, 0.4, 0.5))
    labelled *= rng.choice((0.5, 1.0))
    places: list[Place] = []
    for site in sites:
        machine = 0
        for _ in range(rng.randint(1, 3)):
            machine += rng.random() >= shared
            kind = rng.choice((SPOT, POOL)) if places and rng.random() < transient else LASTING
            capacity_bytes = rng.choice((1, 3, 5)) * GB if rng.random() < small else 1000 * GB
            zone = f"zone-{site}" if rng.random() < labelled else ""
            places.append(Place(site, f"{site}{machine}" if kind == LASTING else "", zone, kind, capacity_bytes))
    return tuple(places)
