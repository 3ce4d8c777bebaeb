"""Checks that disk use, memory and descriptors level off while nodes are killed and one disk is nearly full.

Three voters and a worker run short processes that clients submit, cancel, retry and read (`bench.soak_clients`). n1's
data and logs are on a small file system with FREE_MB free. Every few seconds a fault is injected: SIGKILL to a node or
runner, SIGTERM to a node, a leadership transfer, or a full disk. A dead node is restarted after a second, as by
``scripts/start``. n2 is never killed, so its memory covers the whole run. At the end, no acknowledged job may be
missing, no attempt may have started twice, and all voters must hold the same queue.

Each figure compares the first third after warm-up with the last third, on the node where it grew most
(`bench.soak_samples`). SETTINGS lowers the retention limits so that they take effect within minutes.

Usage (as root): python -m bench.soak [--seconds N] [--seed N]
"""

from __future__ import annotations

import argparse
import contextlib
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml

from bench.harness import ROOT, delete_run, report
from bench.soak_clients import Clients
from bench.soak_samples import MB, Row, Samples
from tests.cluster.crashes import runner_of
from tests.support.nodes import UNKNOWN, ClusterProcesses, NodeProcess

SMALL, STEADY = "n1", "n2"
DISK_MB, FREE_MB = 256, 6
SETTINGS: dict[str, dict[str, Any]] = {
    "cluster": {"young_steady_seconds": 0.3, "snapshot_entries": 2_000, "keep_entries": 500},
    "queue": {"keep_finished": 1_000, "min_free_disk_mb": 2},
    "work": {"keep_folders": 200, "log_cap_mb": 1},
}
RESOURCES = {"cpus": 8, "memory_mb": 16_000, "gpus": []}
WARM_SHARE = 1 / 3
KEY_BYTES = 150  # size in state.db of an idempotency key, which is kept for a day
SAMPLE_SECONDS = 5.0
PAUSE_SECONDS = (5.0, 25.0)
READY_SECONDS = 180.0


class Neighbour:
    """An unrelated file that fills n1's disk."""

    def __init__(self, folder: Path) -> None:
        self._file = folder / "neighbour"

    def leave(self, free_mb: float) -> None:
        """Resizes the file to leave `free_mb` free. Errors from a full disk are expected."""
        size = self._file.stat().st_size if self._file.exists() else 0
        size = max(size + shutil.disk_usage(self._file.parent).free - int(free_mb * (1 << 20)), 0)
        with contextlib.suppress(OSError):
            subprocess.run(["fallocate", "-l", str(size), str(self._file)], capture_output=True, check=False)
            with self._file.open("ab") as file:
                file.truncate(size)


@contextlib.contextmanager
def small_disk(folder: Path, size_mb: int) -> Iterator[None]:
    """Mounts an ext4 file system of this size at `folder`."""
    folder.mkdir(parents=True)
    image = folder.with_suffix(".image")
    with image.open("wb") as file:
        file.truncate(size_mb << 20)
    for command in (["mkfs.ext4", "-q", "-m", "0", str(image)], ["mount", "-o", "loop", str(image), str(folder)]):
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode:
            raise SystemExit(f"{command[0]}: {done.stderr.strip()}; this needs root and a loop device")
    try:
        yield
    finally:
        subprocess.run(["umount", "-l", str(folder)], check=False)


class Trouble:
    """Injects faults one at a time, so that a majority of the voters stays up."""

    def __init__(self, cluster: ClusterProcesses, clients: Clients, neighbour: Neighbour, seed: int) -> None:
        self._cluster, self._clients, self._neighbour = cluster, clients, neighbour
        self._rng = random.Random(seed)
        self._again: dict[str, float] = {}  # node -> when it is started again
        self._full_until = 0.0
        self._next = time.monotonic()
        self.counts: Counter[str] = Counter()

    def turn(self) -> None:
        """To be called about once a second."""
        now = time.monotonic()
        for node in self._cluster.all:
            if node.node_id in self._again:
                if now >= self._again[node.node_id]:
                    del self._again[node.node_id]
                    node.start(wait=False)
            elif not node.running:
                assert node.process is not None
                self._clients.problem(f"{node.node_id} exited unexpectedly with code {node.process.returncode}")
                self._again[node.node_id] = now + 1
        if now >= self._full_until:
            self._neighbour.leave(FREE_MB)
            if now >= self._next and not self._again and self._all_ready(now):
                self._next = now + self._rng.uniform(*PAUSE_SECONDS)
                self._strike()

    def _all_ready(self, now: float) -> bool:
        for node in self._cluster.all:
            with contextlib.suppress(*UNKNOWN):
                if node.request("GET", "/ready", timeout=5)[0] == 200:
                    continue
            if now - self._next > READY_SECONDS:
                self._clients.problem(f"{node.node_id} is not ready again after {READY_SECONDS:g} s")
                self._next = now
            return False
        return True

    def end(self) -> None:
        """Frees the disk and restarts all dead nodes."""
        self._neighbour.leave(DISK_MB)
        self._full_until = 0.0
        for name in self._again:
            self._cluster[name].start(wait=False)
        self._again.clear()

    def _strike(self) -> None:
        strike = self._rng.choice([self._kill, self._kill, self._runner, self._terminate, self._lead, self._fill])
        node = self._rng.choice([node for node in self._cluster.all if node.node_id != STEADY])
        strike(node)

    def _kill(self, node: NodeProcess) -> None:
        self._end(node, signal.SIGKILL)

    def _terminate(self, node: NodeProcess) -> None:
        self._end(node, signal.SIGTERM)

    def _end(self, node: NodeProcess, number: signal.Signals) -> None:
        if node is self._cluster.leads():
            self.counts[f"{number.name} of the leader"] += 1
        node.kill(number)
        self.counts[f"{number.name} of a node"] += 1
        self._again[node.node_id] = time.monotonic() + 1

    def _runner(self, node: NodeProcess) -> None:
        runner = runner_of(node)
        if runner is not None:
            runner.kill()
            self.counts["SIGKILL of a runner"] += 1

    def _lead(self, node: NodeProcess) -> None:
        with contextlib.suppress(OSError):
            status, _ = self._cluster[STEADY].request("POST", "/admin/leadership/transfer", {"to": node.node_id})
            self.counts["leadership handed over"] += status == 200

    def _fill(self, _node: NodeProcess) -> None:
        self._neighbour.leave(0)
        self._full_until = time.monotonic() + self._rng.uniform(3, 10)
        self.counts["disk full"] += 1
        if self._rng.random() < 0.5:  # restarts the node while its disk is full
            self._end(self._cluster[SMALL], signal.SIGKILL)


def soak(folder: Path, seconds: float, seed: int) -> tuple[list[Row], Clients, Trouble]:
    """Runs the soak test in `folder`."""
    resources = folder / "resources.yaml"
    resources.write_text(yaml.safe_dump(RESOURCES))
    (folder / "ledger").touch()
    flags = ["--no-populate", "--resources", str(resources)]
    with (
        small_disk(folder / SMALL / "data", DISK_MB),
        ClusterProcesses(folder, 4, flags=flags, settings=SETTINGS, each={"n4": ["--no-voter"]}) as cluster,
    ):
        small = cluster[SMALL]
        small.logs = small.data / "logs"
        (small.folder / "p2p.log").symlink_to(small.data.parent / "p2p.log")
        cluster.start(voters=3)
        clients = Clients(
            cluster.all, folder / "ledger", seed=seed, full=SMALL, kept=SETTINGS["queue"]["keep_finished"]
        )
        trouble = Trouble(cluster, clients, Neighbour(small.data), seed)
        samples = Samples(cluster.all)
        clients.start()
        began = time.monotonic()
        sampled = -SAMPLE_SECONDS
        while (at := time.monotonic() - began) < seconds:
            trouble.turn()
            if at - sampled >= SAMPLE_SECONDS:
                sampled = at
                samples.take(at)
            time.sleep(1)
        trouble.end()
        clients.stop()
        clients.check()
        try:
            cluster.wait_voters(3)
            cluster.wait_equal()
        except AssertionError as error:
            clients.problem(str(error))
        between = (1 - WARM_SHARE) * 2 / 3  # of the time, from the end of the first third to that of the last
        keys = clients.counts["keys"] * between * KEY_BYTES / MB
        meant = {"state.db": keys, "snapshots": 2 * keys}
        return samples.rows(seconds * WARM_SHARE, seconds, meant, STEADY), clients, trouble


def main() -> None:
    flags = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    flags.add_argument("--seconds", type=float, default=1_800)
    flags.add_argument("--seed", type=int, default=1)
    asked = flags.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # stops the nodes and unmounts the disk
    (ROOT / "data").mkdir(exist_ok=True)
    folder = Path(tempfile.mkdtemp(prefix="soak-", dir=ROOT / "data"))
    rows, clients, trouble = soak(folder, asked.seconds, asked.seed)
    table = [("", "first third   last  ratio  largest")]
    table += [
        (
            f"{row.name}, {row.node}",
            f"{row.first:11.1f} {row.last:6.1f} {row.ratio:6.2f} {row.largest:8.1f}  {'' if row.level else 'GROWS'}",
        )
        for row in rows
    ]
    for name, told in (("clients", clients.counts), ("nodes", trouble.counts), ("not done", clients.refusals)):
        table.append((name, ", ".join(f"{count:,} {what}" for what, count in told.most_common())))
    report(
        f"{asked.seconds:g} s of four nodes, one of them on a nearly full disk (folders in MB)",
        table,
        {
            "bench": "soak",
            "seconds": asked.seconds,
            "problems": clients.counts["problems"],
            "grows": [row.name for row in rows if not row.level],
        },
    )
    for problem in clients.problems:
        print(problem)
    if clients.counts["problems"]:
        sys.exit(f"the nodes' logs are in {folder}")
    delete_run(folder)
    sys.exit(not all(row.level for row in rows))


if __name__ == "__main__":
    main()
