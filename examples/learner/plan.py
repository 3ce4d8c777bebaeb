"""The loop as a file of jobs: turn after turn, each waits for the one before.

All of it is submitted at once, so there is nobody who has to be there for it to go on: the queue knows what comes next,
gives every job to whoever is free, and has done again what a lost node had not ended.
"""

from __future__ import annotations

from typing import Any


def jobs(
    *, game: str, seed: int, turns: int, players: int, games: int, simulations: int, token_file: str | None = None
) -> dict[str, Any]:
    """What `p2pctl submit --file` takes: `turns` times `players` jobs that share `games` games, and one that improves
    the network by them. `token_file` is the path of the cluster's token on the nodes, for ``p2pctl fetch``."""
    planned: list[dict[str, Any]] = []
    for turn in range(1, turns + 1):
        last = ["--last"] if turn == turns else []
        before = [f"#{len(planned) - 1}"] if planned else []
        play = _step("play", game, seed, "--games", str(-(-games // players)), "--simulations", str(simulations))
        planned.append(
            {
                **_job("selfplay", f"{game} {turn}/{turns}: games", f"{game}-{seed}-{turn}-play", before),
                "command": [*play, "--part", "{array_index}"],
                "array": f"1-{players}",
            }
        )
        planned.append(
            {
                **_job(
                    "training",
                    f"{game} {turn}/{turns}: improve",
                    f"{game}-{seed}-{turn}-improve",
                    [*before, f"#{len(planned) - 1}"],
                ),
                "command": [*_step("improve", game, seed), *last],
            }
        )
    if token_file is not None:
        prefix = ["env", f"RINGRIFT_CLUSTER_AUTH_TOKEN_FILE={token_file}"]  # a job's `env` field may not set it
        planned = [{**job, "command": [*prefix, *job["command"]]} for job in planned]
    return {"jobs": planned}


def _step(step: str, game: str, seed: int, *flags: str) -> list[str]:
    return ["p2p-python", "-m", "examples.learner", step, "--game", game, "--seed", str(seed), *flags]


def _job(kind: str, name: str, key: str, depends_on: list[str]) -> dict[str, Any]:
    """`key`: whoever submits the same loop again while it goes on gets the jobs that there are."""
    return {
        "kind": kind,
        "name": name,
        "unique_key": key,
        "depends_on": depends_on,
        "requires": {"cpus": 1, "memory_mb": 512},
        "max_attempts": 10,  # nobody looks after it at night
    }
