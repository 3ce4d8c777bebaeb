"""Describes the training loop as a job file in which each turn depends on the previous one.

All jobs are submitted together, so no driver process has to stay alive. The queue starts each job when its dependencies
have completed, and retries the jobs of a lost node.
"""

from __future__ import annotations

from typing import Any


def jobs(
    *, game: str, seed: int, turns: int, players: int, games: int, simulations: int, token_file: str | None = None
) -> dict[str, Any]:
    """Returns a document for `p2pctl submit --file`. Each turn has `players` jobs that share `games` games, and one
    training job. `token_file` is the path of the cluster's token on the nodes, for ``p2pctl fetch``."""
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
    """With `key`, resubmitting a loop that is still running returns the existing jobs."""
    return {
        "kind": kind,
        "name": name,
        "unique_key": key,
        "depends_on": depends_on,
        "requires": {"cpus": 1, "memory_mb": 512},
        "max_attempts": 10,  # the loop runs unattended
    }
