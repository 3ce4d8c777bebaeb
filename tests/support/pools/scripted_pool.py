"""A pool whose machines are files, and whose nodes the test plays through the worker API."""

from __future__ import annotations

import shlex
from pathlib import Path

from tests.support.nodes import NodeProcess, wait_until

PRICE = 3_600  # one per second


def add_pool(node: NodeProcess, name: str, folder: Path, **more: object) -> None:
    folder.mkdir()
    there = shlex.quote(str(folder))
    options = {"up": f"touch {there}/$1", "down": f"rm -f {there}/$1", "list": f"ls {there}"}
    pool = {"name": name, "provider": "command", "max_nodes": 1, "options": options, "price_per_hour": PRICE}
    status, body = node.request("POST", "/pools", {**pool, "resources": {"cpus": 64, "gpus": 2}, **more})
    assert status == 200, body


def run_on_pool(node: NodeProcess, **job: object) -> tuple[str, str]:
    """Submits a job with one GPU, and claims it for the machine that is requested. Returns both names."""
    id = node.submit(command=["true"], requires={"gpus": 1}, **job)

    def started() -> list[str]:
        pools = node.request("GET", "/pools")[1]["pools"]
        return [machine["name"] for pool in pools for machine in pool["machines"] if machine["state"] != "requested"]

    [machine] = wait_until(started)
    gpus = [{"uuid": uuid, "model": "L4", "memory_mb": 24_000, "memory_free_mb": 24_000} for uuid in "ab"]
    claim = {"worker": machine, "resources": {"cpus": 64, "gpus": gpus}}
    wait_until(lambda: node.request("POST", "/worker/claim", claim)[1]["jobs"])
    return id, machine
