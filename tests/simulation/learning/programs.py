"""What the jobs' programs make of their inputs. A tree is only its root, which also shows a diverged net."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from hashlib import sha256
from typing import Any, NamedTuple

from tests.simulation.learning.definitions import BROKEN, first_name
from tests.simulation.learning.scenario import MINUTE
from tests.simulation.learning.world import World

DIVERGED = "bad"
MEAN_MINUTES = {"selfplay": 25, "training": 25, "gauntlet": 20}
DIVERGENCE, CONFUSION = 0.08, 0.15  # probabilities; a confused gauntlet has an ending that nobody can judge
WINS, LOSES, UNCLEAR = "it has won", "it has lost", "its result is unclear"


class Ending(NamedTuple):
    """What a worker reports. A metric is a row of `coordination.jobs.experiments.metric_summary.packed`."""

    result: bytes | None = None
    metrics: bytes | None = None


_GOOD_METRIC, _BAD_METRIC = b'{"win_rate":[0.9,0.2,0.9,2,1,"",null]}', b'{"win_rate":[0.4,0.4,1.0,9,1,"",null]}'
# What each ending of a gauntlet means to its author, whose threshold is a win rate of 0.55.
ENDINGS = {
    Ending(b'{"win_rate":0.6}'): WINS,
    Ending(b'{"win_rate":0.55}', _BAD_METRIC): WINS,
    Ending(None, _GOOD_METRIC): WINS,
    Ending(b'{"win_rate":0.4}'): LOSES,
    Ending(b'{"win_rate":0.4}', _GOOD_METRIC): LOSES,
    Ending(None, _BAD_METRIC): LOSES,
    Ending(): UNCLEAR,
    Ending(b'{"win_rate":31.5}'): UNCLEAR,
    Ending(b'{"win_rate":"NaN"}', _GOOD_METRIC): UNCLEAR,
    Ending(b'{"win_rate":null}', _GOOD_METRIC): UNCLEAR,
    Ending(b'{"win_rate":true}'): UNCLEAR,
    Ending(b'{"winrate":0.3}', _GOOD_METRIC): UNCLEAR,
    Ending(b'{"games":400}', _GOOD_METRIC): UNCLEAR,
    Ending(None, b'{"win_rate":[null,0.2,0.9,9,1,"",null]}'): UNCLEAR,
    Ending(None, b'{"win_rate":[0.9,0.2,0.9,2,1,"",null,"its last line is unreadable"]}'): UNCLEAR,
}


class Outcome(NamedTuple):
    ok: bool
    root: str | None = None
    ending: Ending = Ending()


def root_of(*content: object, is_diverged: bool = False) -> str:
    prefix = DIVERGED if is_diverged else "000"
    return prefix + sha256(repr(content).encode()).hexdigest()[len(prefix) :]


def seconds_of(world: World, job: Mapping[str, Any]) -> float:
    kind = first_name(job["kind"])
    minutes = 3 if world.scenario.is_full_size and kind == "selfplay" else MEAN_MINUTES.get(kind, 10)
    return minutes * MINUTE * world.rng.uniform(0.1, 1.9)


def run(world: World, job: Mapping[str, Any]) -> Outcome:
    """`job` is as its worker has received it."""
    kind = first_name(job["kind"])
    if BROKEN in job.get("env", ()) or world.fault(world.scenario.failure * (0.3 if kind == "selfplay" else 1)):
        return Outcome(ok=False)
    inputs = job.get("inputs", {})
    if kind == "training":
        games = (root for _, root, *_ in inputs["games"]["window"])
        return Outcome(True, trained(world, inputs["previous"].get("root", ""), games))
    if kind == "gauntlet":
        return _gauntlet(world, inputs["candidate"].get("root"), has_gate=job.get("publish_if") == "has_outputs")
    return Outcome(True, root_of(job["id"], job["attempt"]))


def trained(world: World, previous: str, games: Iterable[str]) -> str:
    """The same inputs give the same net, so a training can reproduce one that was dropped."""
    is_diverged = world.fault(1 if previous.startswith(DIVERGED) else DIVERGENCE)
    return root_of(previous, list(games), is_diverged=is_diverged)


def lifetime_of(world: World) -> float:
    """The seconds until a service crashes."""
    return world.rng.expovariate(world.scenario.failure / (MEAN_MINUTES["selfplay"] * MINUTE))


def _gauntlet(world: World, candidate: str | None, *, has_gate: bool) -> Outcome:
    """Even a diverged net wins at times. With `has_gate`, only a winner is copied."""
    if candidate is None:
        return Outcome(ok=False)
    wins = not world.fault(0.7 if candidate.startswith(DIVERGED) else 0.3)
    verdict = UNCLEAR if world.fault(CONFUSION) else WINS if wins else LOSES
    ending = world.rng.choice([ending for ending, meaning in ENDINGS.items() if meaning == verdict])
    return Outcome(True, None if has_gate and not wins else candidate, ending)
