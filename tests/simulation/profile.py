"""The parameters of a schedule, drawn from its seed.

Each profile enables a random subset of the faults, which finds more bugs than enabling all of them (Groce et al.,
"Swarm Testing", ISSTA 2012).
"""

from __future__ import annotations

import random
from dataclasses import asdict, dataclass, field, replace
from typing import Any

# Mean seconds between faults of each kind, at intensity 1. nemesis.py implements them.
FAULTS: dict[str, float] = {
    "kill": 2.5,
    "power": 3.0,
    "freeze": 2.5,
    "slow_loop": 3.0,
    "clock_rate": 3.0,
    "wall_jump": 2.0,
    "disk_slow": 2.5,
    "disk_hang": 2.5,
    "disk_full": 6.0,
    "wipe": 5.0,
    "restore": 6.0,
    "isolate": 2.5,
    "split": 2.5,
    "one_way": 2.0,
    "bridge": 3.0,
    "partial": 2.5,
    "loss": 2.5,
    "duplicate": 2.5,
    "reorder": 2.5,
    "slow_link": 2.0,
    "reset": 1.0,
    "transfer": 2.0,
    "unfit": 3.0,
    "members": 1.5,
    "bad_install": 2.0,
    "slow_apply": 3.0,
    "disk_low": 2.0,
}
IMPAIRMENTS = ("disk_low", "slow_apply")  # drawn from their own stream, so other draws are unaffected


@dataclass(frozen=True, slots=True, kw_only=True)
class Profile:
    """Times are virtual seconds. `faults` gives the intensity by kind."""

    voters: int = 3
    spares: int = 0  # nodes that start as non-voters
    chaos: float = 8.0  # duration of fault injection
    faults: dict[str, float] = field(default_factory=dict)
    clients: int = 2
    workers: int = 2
    think: float = 0.05  # mean seconds between a client's requests
    reads: float = 0.3  # fraction of requests that are reads
    delay: float = 0.001  # minimum one-way latency
    jitter: float = 0.002
    fsync: float = 0.002
    apply: float = 0.0  # maximum time to apply entries
    snapshot_every: int = 60
    trailing: int = 10
    small: bool = False  # tiny buffers and batches, to exercise their limits
    ranks: bool = True  # priorities differ
    real_queue: bool = False
    exam: str = "any"  # the scripted fault after healing (see exams.py), or empty for none
    torn: bool = True
    autopilot: bool = False  # the real autopilot changes the voters, see churn.py
    forwards: bool = False  # clients also cancel and retry, and nodes forward requests (see forward.py)
    bare: float = 0.25  # fraction of forwarded requests that are retried with only their key

    def to_json(self) -> dict[str, Any]:
        return asdict(self)

    @staticmethod
    def from_json(values: dict[str, Any]) -> Profile:
        return Profile(**values)

    def without(self, kind: str) -> Profile:
        return replace(self, faults={k: v for k, v in self.faults.items() if k != kind})


def draw(seed: int) -> Profile:
    rng = random.Random(f"profile {seed}")
    voters = rng.choice((1, 2, 3, 3, 3, 3, 3, 4, 5, 5, 5, 7))
    kinds = sorted(FAULTS.keys() - IMPAIRMENTS)
    some = rng.sample(kinds, rng.choice((0, 1, 1, 2, 3, 4, 5, 6, 8, 10)))
    if voters == 1:
        some = [kind for kind in some if kind not in ("wipe", "restore")]
    impairing = random.Random(f"impairments {seed}")
    impairments = {kind: impairing.choice((1.0, 4.0)) for kind in IMPAIRMENTS if impairing.random() < 0.2}
    return Profile(
        voters=voters,
        spares=rng.choice((0, 0, 1, 2)) if voters < 7 else 0,
        chaos=rng.choice((4.0, 6.0, 6.0, 8.0, 8.0, 12.0)),
        faults={kind: rng.choice((0.5, 1.0, 1.0, 2.0, 4.0)) for kind in sorted(some)} | impairments,
        clients=rng.randint(1, 3),
        workers=rng.randint(0, 2),
        think=rng.choice((0.03, 0.06, 0.1, 0.2)),
        reads=rng.choice((0.1, 0.3, 0.3, 0.6)),
        delay=rng.choice((0.0005, 0.001, 0.001, 0.01, 0.03)),
        jitter=rng.choice((0.0005, 0.002, 0.005, 0.02)),
        fsync=rng.choice((0.0005, 0.002, 0.005, 0.03)),
        apply=rng.choice((0.0, 0.0, 0.0, 0.01, 0.1)),
        snapshot_every=rng.choice((15, 40, 80, 1_000)),
        trailing=rng.choice((0, 5, 20, 40)),
        small=rng.random() < 0.4,
        ranks=rng.random() < 0.7,
        real_queue=seed % 25 == 24,
        torn=rng.random() < 0.7,
        forwards=random.Random(f"forwards {seed}").random() < 0.3,  # its own stream, so other draws are unaffected
    )
