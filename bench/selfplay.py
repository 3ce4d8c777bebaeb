"""Trains the self-play example in both of its forms on one cluster, and compares their strength and time.

*alternating* is the loop of ``scripts/demo``, in which playing and training take turns. *online* is the job file of
`examples.online`, in which they overlap. Both have three players, and train on the same number of games with the same
number of steps per game. They run one after the other, on three local nodes with default settings and one core each.

After half of the games, a node is killed with its jobs: that of the learner, or one that plays in the alternating loop.
It is started again after ``--away`` seconds, by default as in the demo. The time is from the submission to the result.

Each version judges its final network on the solved positions, and in 40 games against the untrained network. Since 40
games say little, the two networks also play a longer match against that network, from the same openings, and one
against each other. The run fails if the online version's accuracy is below `LEAST_ACCURACY`.

Usage: python -m bench.selfplay [--seed K] [--away SECONDS] [--only alternating|online]
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import time
from collections.abc import Callable
from itertools import combinations
from pathlib import Path
from typing import Any

import numpy as np
import yaml
from threadpoolctl import threadpool_limits

from bench.harness import ROOT, client_environment, delete_run, new_folder, report
from examples.demo.__main__ import AWAY_SECONDS, WHOLE
from examples.learner import plan
from examples.learner.game import load_rules
from examples.learner.iteration import SIMULATIONS
from examples.learner.judging import Score, match
from examples.learner.models import Model, load_model, new_model
from tests.support.nodes import ClusterProcesses, NodeProcess

GAME, GAMES = "connect_four", WHOLE["turns"] * WHOLE["games"]
LEAST_ACCURACY = 0.70  # the weakest result of the demo with seeds 1 to 3
PAIRS = 200  # of games, in each of the longer matches
NETWORKS = {"alternating": "version-*.npz", "online": "models/network.npz"}  # the last of these outputs is the result
LOOK_SECONDS, LONGEST_SECONDS = 0.5, 1800.0
Json = dict[str, Any]


def alternating(cluster: ClusterProcesses, seed: int, away: float) -> Json:
    jobs = plan.jobs(game=GAME, seed=seed, simulations=SIMULATIONS, token_file=None, **WHOLE)
    began = time.monotonic()
    ids = cluster.leader().request("POST", "/jobs", jobs)[1]["ids"]

    def halfway(node: NodeProcess) -> Json | None:
        if node.job(ids[len(ids) // 2 - 1])["state"] != "completed":
            return None
        running = node.request("GET", "/jobs?state=running")[1]["jobs"]
        return next((job for job in running if job["kind"] == "selfplay"), None)

    return finish(cluster, ids[-1], halfway, began=began, away=away)


def online(cluster: ClusterProcesses, seed: int, away: float) -> Json:
    params = [f"--param=game={GAME}", f"--param=games={GAMES}", f"--param=seed={seed}"]
    began = time.monotonic()
    learner = p2pctl(cluster, "submit", "--file", ROOT / "examples/online/p2p.yaml", *params).strip()

    def halfway(node: NodeProcess) -> Json | None:
        job = node.job(learner)
        return job if (job.get("progress") or {}).get("done", 0) >= GAMES / 2 else None

    return finish(cluster, learner, halfway, began=began, away=away)


def finish(
    cluster: ClusterProcesses, last: str, halfway: Callable[[NodeProcess], Json | None], *, began: float, away: float
) -> Json:
    """Waits for the result of the job `last`. Kills the node of the first job that `halfway` returns."""
    victim, killed_at = None, 0.0
    while (job := (node := next(node for node in cluster.all if node is not victim)).job(last))["state"] != "completed":
        if job["state"] in ("failed", "cancelled") or time.monotonic() - began > LONGEST_SECONDS:
            raise SystemExit(f"{job['name']} is {job['state']}: {job['error']}")
        if victim is None and (running := halfway(node)):
            victim, killed_at = cluster[running["worker"]], time.monotonic()
            victim.destroy()
            print(f"killed {victim.node_id}, which ran {running['name']}, after {killed_at - began:.0f} s", flush=True)
        elif victim is not None and not victim.running and time.monotonic() - killed_at >= away:
            victim.start(wait=False)
        time.sleep(LOOK_SECONDS)
    if victim is None:
        raise SystemExit("the training finished before a node was killed")
    figures = {name: job["result"][name] for name in ("games", "first_accuracy", "newest_accuracy")}
    return {"id": last, "seconds": round(time.monotonic() - began), **figures, **job["result"]["newest_against_first"]}


def p2pctl(cluster: ClusterProcesses, *words: str | Path) -> str:
    command = [sys.executable, "-m", "p2p", "--url", cluster.leader().url, *words]
    return subprocess.check_output(command, env=client_environment(), text=True)


def matches(networks: dict[str, Model], seed: int) -> dict[str, Score]:
    """Every network plays those before it, of which the first is the untrained one."""
    rules = load_rules(GAME)
    players = {"untrained": new_model(rules, seed=seed), **networks}
    with threadpool_limits(1):
        return {
            f"{player} against {other}": match(
                rules, players[player], players[other], PAIRS, simulations=SIMULATIONS, rng=np.random.default_rng(0)
            )
            for other, player in combinations(players, 2)
        }


def describe(run: Json) -> str:
    return (
        f"{run['seconds']} s for {run['games']:,} games; accuracy {run['newest_accuracy']:.1%} "
        f"(untrained: {run['first_accuracy']:.1%}); {run['wins']} won, {run['draws']} drawn, {run['losses']} lost"
    )


def main() -> None:
    versions = {"alternating": alternating, "online": online}
    flags = argparse.ArgumentParser()
    flags.add_argument("--seed", type=int, default=1)
    flags.add_argument("--away", type=float, default=AWAY_SECONDS)
    flags.add_argument("--only", choices=list(versions))
    options = flags.parse_args()
    folder, runs, networks = new_folder(), {}, {}
    (folder / "resources.yaml").write_text(yaml.safe_dump({"cpus": 1, "memory_mb": 4_000, "gpus": []}))
    node_flags = ["--no-populate", "--resources", str(folder / "resources.yaml")]
    with ClusterProcesses(folder, 3, flags=node_flags, settings={}) as cluster:
        for name in [options.only] if options.only else versions:
            cluster.restore()
            runs[name] = versions[name](cluster, options.seed, options.away)
            print(f"{name}: {describe(runs[name])}", flush=True)
            p2pctl(cluster, "fetch", runs[name].pop("id"), folder / name)
            networks[name] = load_model(max((folder / name).glob(NETWORKS[name])))
    delete_run(folder)
    rows = [(name, describe(run)) for name, run in runs.items()]
    scores = matches(networks, options.seed)
    rows += [(name, "{} won, {} drawn, {} lost".format(*score)) for name, score in scores.items()]
    report("self-play on three nodes, of which one is killed halfway", rows, vars(options) | runs | scores)
    if "online" in runs and runs["online"]["newest_accuracy"] < LEAST_ACCURACY:
        raise SystemExit(f"the online version's accuracy is below {LEAST_ACCURACY:.0%}")


if __name__ == "__main__":
    main()
