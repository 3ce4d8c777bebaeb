"""The parameters of one run, drawn from its seed."""

from __future__ import annotations

from random import Random
from typing import NamedTuple

MINUTE, HOUR, DAY = 60, 3_600, 86_400
# Real nodes use seconds for these. Jobs take tens of minutes here, so that idle iterations do not dominate a run.
TICK_SECONDS, HEARTBEAT_SECONDS, LEASE_SECONDS = 5 * MINUTE, 4 * MINUTE, 10 * MINUTE


class Scenario(NamedTuple):
    """The faults stop after `seconds`. The run then continues until the fleet has advanced."""

    seed: int
    seconds: float
    machines: int
    slots: int  # of each machine
    action_seconds: float  # mean time between two actions of the operator
    outage_seconds: float  # mean time between two lost machines
    leader_loss: float  # probability at each of the leader's calls
    failure: float  # probability that a program fails
    is_full_size: bool = False  # starts with the numbers of the guide's jobs.yaml, such as `keep: 2000`
    has_services: bool = False  # whether its definitions may have long-lived workers; never at full size
    tick_seconds: int = TICK_SECONDS  # the interval of the leader's loops
    heartbeat_seconds: int = HEARTBEAT_SECONDS
    lease_seconds: int = LEASE_SECONDS


def draw(seed: int, seconds: float) -> Scenario:
    rng = Random(f"scenario {seed}")
    return Scenario(
        seed,
        seconds,
        machines=rng.randint(2, 4),
        slots=rng.randint(2, 3),
        action_seconds=rng.choice([4, 10, 30]) * MINUTE,
        outage_seconds=rng.choice([0.5, 1, 4]) * HOUR,
        leader_loss=rng.choice([0.0005, 0.002, 0.005]),
        failure=rng.choice([0.02, 0.1, 0.3]),
        has_services=seed % 2 == 1,
    )
