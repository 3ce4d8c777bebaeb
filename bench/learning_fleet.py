"""How quickly does a fleet that learns get from new versions to a running training?

Three nodes hold a name whose versions have five small files. The name grows to a small window, and then to a large one.
These are measured at each size:

- Starts of a job with that window on one node, from the claim to the job's first instruction. Before each warm start,
  50 new versions are stored on the other two nodes. The reference is ``cp -r`` of such a window. It follows
  each warm start with the small window, and the first one with the large window.
- The bytes that the node fetches for a warm start.
- The leader's CPU time for each job that publishes a version, while a kind with `populate.after` waits for them.
- The time from a publication until the job that it triggers is queued.

Exits with 1 if a target is missed.

Usage: python -m bench.learning_fleet [--versions 2000 20000] [--file-bytes N] [--rounds N]
"""

from __future__ import annotations

import argparse
import os
import re
import resource
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from itertools import pairwise
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

import msgpack
import psutil
import yaml

from bench.harness import delete_run, new_folder, report
from coordination.http.link import Link, address
from p2p.filestore.copying.bundles import MOST_TREES
from p2p.transfer import times
from p2p.transfer.content import digest_of
from p2p.transfer.tree import Entry, Tree, tree_of
from tests.support.inside import p2pctl
from tests.support.nodes import ClusterProcesses, NodeProcess, wait_until

NAME, FILES, NEW = "games", 5, 50
PUBLICATIONS = 2 * NEW  # in each round
CLIENTS = 8  # that name versions at the same time
DELETING_THREADS = 16
JOB_SECONDS = 600.0
MOST_TRIGGER_SECONDS = 1.0
MOST_OF_COPY, MOST_OF_NEW_BYTES = 1.5, 1.1
MOST_LEADER_GROWTH = 1.25  # "level", with a margin for noise


class Cost(NamedTuple):
    seconds: float
    cpu_seconds: float  # of the node during the whole job, or of cp

    def __str__(self) -> str:
        return f"{self.seconds:.2f} s ({self.cpu_seconds:.2f} s of CPU)"


class Figures(NamedTuple):
    """For one size of the window. All but the first are medians of the rounds, or the worst value."""

    versions: int
    first: Cost
    warm: Cost
    copy: Cost
    most_of_new_bytes: float
    leader_cpu_ms: float  # per publication
    most_trigger_seconds: float


class Fleet:
    """The trainer reads the windows. The player runs the other jobs, so that the leader runs none."""

    def __init__(self, cluster: ClusterProcesses, folder: Path, file_bytes: int) -> None:
        self.leader = cluster.leader()
        self.trainer, self.player = cluster.followers()
        self.folder, self.file_bytes = folder, file_bytes
        self.versions = 0

    def add_versions(self, count: int) -> None:
        """Stores them on the leader and the player, without the cost of a job for each."""
        for done in range(0, count, MOST_TREES):
            made = [new_version(self.file_bytes) for _ in range(min(MOST_TREES, count - done))]
            bundle = msgpack.packb([(tree.raw, content) for tree, content in made])
            with ThreadPoolExecutor(CLIENTS) as clients:
                list(clients.map(push, (self.leader, self.player), (bundle, bundle)))
                list(clients.map(self._name, (tree for tree, _ in made)))
        self.versions += count
        wait_until(lambda: len(self.version(self.versions)["nodes"]) >= 2)

    def _name(self, tree: Tree) -> None:
        stored_at = times.as_text(times.pack(tree, {entry.path: time.time_ns() for entry in tree.entries}))
        body = {"name": NAME, "root": tree.root, "size": tree.size, "files": tree.files, "times": stored_at}
        status, response = self.leader.request("POST", "/files", body)
        assert status in (200, 201), response

    def version(self, number: int) -> Any:
        return self.leader.request("GET", f"/files/{NAME}@{number}")[1]["versions"][0]

    def completed(self, job: str) -> dict[str, Any]:
        record = self.leader.wait_for(job, "completed", "failed", seconds=JOB_SECONDS)
        assert record["state"] == "completed", record["error"]
        return record

    def apply(self, kinds: dict[str, Any]) -> None:
        (self.folder / "jobs.yaml").write_text(yaml.safe_dump({"kinds": kinds}))
        applied = p2pctl("jobs", "apply", self.folder / "jobs.yaml", via=self.leader)
        assert applied.code == 0, applied.err


def new_version(file_bytes: int) -> tuple[Tree, bytes]:
    contents = [os.urandom(file_bytes) for _ in range(FILES)]
    entries = [Entry(b"game%d" % at, 0o100644, file_bytes, digest_of(data)) for at, data in enumerate(contents)]
    return tree_of(entries), b"".join(contents)


def push(node: NodeProcess, bundle: bytes) -> None:
    with closing(Link(address(node.node_id, node.address, token=None, tls=None))) as link:
        assert link.post("/trees/bundle", bundle)["has"]


def cpu_seconds(node: NodeProcess) -> float:
    assert node.process is not None
    return float(sum(psutil.Process(node.process.pid).cpu_times()[:2]))


def fetched_bytes(node: NodeProcess) -> float:
    return float(
        re.findall(r"^p2p_file_fetched_bytes_total\S* (\S+)", node.request("GET", "/metrics")[1], re.MULTILINE)[0]
    )


# -- starts ------------------------------------------------------------------------------------------------------------


def start(fleet: Fleet, versions: int) -> Cost:
    os.sync()  # neither side waits for the other's writes
    before = cpu_seconds(fleet.trainer)
    job = fleet.leader.submit(
        command=["sh", "-c", f"date +%s.%N; ls {NAME} | wc -l"],
        inputs={NAME: f"{NAME}@last{versions}"},
        requires={"node": fleet.trainer.node_id},
        max_attempts=1,
    )
    record = fleet.completed(job)
    used = cpu_seconds(fleet.trainer) - before
    started_at, found = p2pctl("logs", job, via=fleet.leader).out.split()
    assert int(found) == versions and not record["warnings"], record
    return Cost(float(started_at) - record["claimed_at"], used)


def grow_reference(folder: Path, versions: int, file_bytes: int) -> None:
    folder.mkdir(exist_ok=True)
    for number in range(len(list(folder.iterdir())), versions):
        (version := folder / f"{number:08d}").mkdir()
        for at in range(FILES):
            (version / f"game{at}").write_bytes(os.urandom(file_bytes))


def copy(source: Path, target: Path) -> Cost:
    """The copy stays, because ext4 creates files more slowly after many were deleted."""
    os.sync()
    before, began = resource.getrusage(resource.RUSAGE_CHILDREN), time.perf_counter()
    subprocess.run(["cp", "-r", source, target], check=True)
    seconds, after = time.perf_counter() - began, resource.getrusage(resource.RUSAGE_CHILDREN)
    return Cost(seconds, after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime)


def median_cost(costs: list[Cost]) -> Cost:
    return Cost(*map(median, zip(*costs, strict=True)))


# -- publications ------------------------------------------------------------------------------------------------------


def publish(fleet: Fleet) -> float:
    """Returns the leader's CPU milliseconds for each of the jobs."""
    script = f"mkdir out; for n in $(seq {FILES}); do head -c {fleet.file_bytes} /dev/urandom > out/game$n; done"
    job = {"command": ["sh", "-ec", script], "outputs": ["out"], "publish": NAME}
    jobs = [job | {"requires": {"node": fleet.player.node_id}}] * PUBLICATIONS
    before = cpu_seconds(fleet.leader)
    status, response = fleet.leader.request("POST", "/jobs", {"jobs": jobs})
    assert status in (200, 201), response
    for job_id in reversed(response["ids"]):
        fleet.completed(job_id)
    fleet.versions += PUBLICATIONS
    return (cpu_seconds(fleet.leader) - before) * 1000 / PUBLICATIONS


def triggered_jobs(fleet: Fleet, kind: str) -> list[dict[str, Any]]:
    """Waits until the trigger is no longer due. Returns its jobs, the oldest first."""

    def are_complete() -> list[dict[str, Any]]:
        listed = fleet.leader.request("GET", f"/jobs?kind={kind}")[1]["jobs"]
        jobs = [fleet.completed(job["id"]) for job in reversed(listed)]
        return jobs if jobs and last_used(jobs[-1]) + NEW > fleet.versions else []

    return list(wait_until(are_complete))


def last_used(job: dict[str, Any]) -> int:
    return int(job["inputs"]["newest"]["version"])


def trigger_seconds(fleet: Fleet, jobs: list[dict[str, Any]]) -> Iterator[float]:
    """A trigger is due when enough versions exist, and its previous job has finished."""
    for previous, job in pairwise(jobs):
        yield job["created_at"] - max(fleet.version(last_used(previous) + NEW)["created_at"], previous["finished_at"])


def measure_publications(fleet: Fleet, kind: str, rounds: int) -> tuple[float, float]:
    """Returns the leader's CPU milliseconds per publication, and the longest delay of a trigger."""
    reader = {"command": ["true"], "inputs": {"newest": f"{NAME}@latest"}, "populate": {"after": {NAME: NEW}}}
    fleet.apply({kind: reader | {"requires": {"node": fleet.trainer.node_id}}})
    triggered_jobs(fleet, kind)
    leader_cpu_ms = median(publish(fleet) for _ in range(rounds))
    delays = list(trigger_seconds(fleet, triggered_jobs(fleet, kind)))
    fleet.apply({})
    return leader_cpu_ms, max(delays)


# -- the run -----------------------------------------------------------------------------------------------------------


def measure(fleet: Fleet, versions: int, rounds: int, *, copy_rounds: int) -> Figures:
    fleet.add_versions(versions - fleet.versions)
    grow_reference(reference := fleet.folder / "reference", versions, fleet.file_bytes)
    first = start(fleet, versions)
    print(f"{versions:,} versions: the first start took {first}", flush=True)
    starts, copies, fetched = [], [], []
    for number in range(rounds):
        before = fetched_bytes(fleet.trainer)
        fleet.add_versions(NEW)
        starts.append(start(fleet, versions))
        fetched.append((fetched_bytes(fleet.trainer) - before) / (NEW * FILES * fleet.file_bytes))
        print(f"{versions:,} versions: a warm start took {starts[-1]}", flush=True)
        if number < copy_rounds:
            copies.append(copy(reference, fleet.folder / f"copy-{versions}-{number}"))
    of_leader = measure_publications(fleet, f"reader-{versions}", rounds)
    return Figures(versions, first, median_cost(starts), median_cost(copies), max(fetched), *of_leader)


def targets(small: Figures, large: Figures) -> list[tuple[str, float, float]]:
    """Each with its measured value and its limit."""
    sizes = f"{large.versions:,} against {small.versions:,} versions"
    return [
        (
            "seconds until a triggered job is queued",
            max(small.most_trigger_seconds, large.most_trigger_seconds),
            MOST_TRIGGER_SECONDS,
        ),
        (
            f"warm start against cp -r, {small.versions:,} versions",
            small.warm.seconds / small.copy.seconds,
            MOST_OF_COPY,
        ),
        (
            "bytes fetched against the new ones",
            max(small.most_of_new_bytes, large.most_of_new_bytes),
            MOST_OF_NEW_BYTES,
        ),
        (f"warm start, {sizes}", large.warm.seconds / small.warm.seconds, large.versions / small.versions),
        (f"leader's CPU per publication, {sizes}", large.leader_cpu_ms / small.leader_cpu_ms, MOST_LEADER_GROWTH),
    ]


def rows_of(figures: Figures) -> list[tuple[str, str]]:
    rows = {
        "first start": f"{figures.first}, {figures.first.seconds / figures.copy.seconds:.2f} of cp -r",
        "warm start": f"{figures.warm}, {figures.warm.seconds / figures.copy.seconds:.2f} of cp -r",
        "cp -r": str(figures.copy),
        "leader's CPU per publication": f"{figures.leader_cpu_ms:.1f} ms",
    }
    return [(f"{figures.versions:,} versions: {name}", value) for name, value in rows.items()]


def delete_in_parallel(folder: Path) -> None:
    """On a disk that discards freed blocks, one thread takes longer for these files than all the measurements."""
    leaves = [
        place for top in (folder, *folder.glob("n*/data/*/jobs/")) for place, below, _ in os.walk(top) if not below
    ]
    with ThreadPoolExecutor(DELETING_THREADS) as threads:
        list(threads.map(partial(shutil.rmtree, ignore_errors=True), leaves))
    delete_run(folder)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--versions", type=int, nargs=2, default=[2_000, 20_000], help="sizes of the two windows")
    parser.add_argument(
        "--file-bytes", type=int, default=2_000, choices=range(1, 50_001), metavar="N", help="file size"
    )
    parser.add_argument("--rounds", type=int, default=3, help="number of rounds at each size")
    options = parser.parse_args()
    if options.versions[1] - options.versions[0] < (added := options.rounds * (NEW + PUBLICATIONS)):
        parser.error(f"the second window must have at least {added} more versions than the first")
    folder = new_folder()
    (folder / "idle.yaml").write_text("kinds: {}")
    try:
        with ClusterProcesses(folder, 3, flags=["--jobs-file", str(folder / "idle.yaml")]) as cluster:
            fleet = Fleet(cluster.start(voters=3), folder, options.file_bytes)
            small = measure(fleet, options.versions[0], options.rounds, copy_rounds=options.rounds)
            large = measure(fleet, options.versions[1], options.rounds, copy_rounds=1)
        measured = targets(small, large)
        missed = [name for name, value, most in measured if value > most]
        rows = [
            (name, f"{value:.2f} ({'MISSED' if name in missed else 'met'}: {most:g})") for name, value, most in measured
        ]
        line = {"bench": "learning_fleet", "sizes": [small._asdict(), large._asdict()], "missed": missed}
        report("A fleet that learns", rows_of(small) + rows_of(large) + rows, line)
    finally:
        delete_in_parallel(folder)
    sys.exit(bool(missed))


if __name__ == "__main__":
    main()
