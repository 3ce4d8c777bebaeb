"""Runs ``trainers/rotating.py`` with ``p2pctl run``, and watches the hosts' disks and links from outside the nodes.

The tests and `bench.checkpoints` share it.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, TypeVar

from tests.lab.lab import Lab
from tests.lab.machine import Folder, Machine
from tests.lab.spec import Spec
from tests.lab.trainers import rotating
from tests.support.nodes import wait_until
from tests.support.patience import HUNG
from tests.support.platforms.fake_driver import A100

HOSTS = [Spec(name=f"box-{number}", number=10 + number, gpus=(A100,)) for number in (1, 2, 3)]
RESERVE_BYTES = 256 << 20  # the default of queue.min_free_disk_mb, below which a node accepts no submissions
PROGRAM_NEEDS = rotating.KEPT + 1  # checkpoints, because it deletes the oldest after a save
Event = dict[str, Any]
Shard = tuple[int, int]  # the number of the save, and the rank
T = TypeVar("T")


class Failed(AssertionError):
    """The job has not done what it should have."""


class Run:
    """The job, and the ``p2pctl run`` that follows it. `arguments` go to the program, and `options` to ``run``."""

    def __init__(
        self, lab: Lab, name: str, megabytes: int, *, saves: int, seconds: float, ranks: int = 1, frozen: float = 0,
        arguments: str = "", options: str = "", patience: float = 6 * HUNG,
    ) -> None:  # fmt: skip
        self.lab, self.name, self.saves, self.ranks = lab, name, saves, ranks
        self._megabytes, self._frozen, self._patience = megabytes // ranks, frozen, patience
        self._events: dict[str, list[Event]] = {}
        self.project = Folder(lab.laptop, name)
        self.project.write({"train.py": Path(rotating.__file__).read_text()})
        program = f"train.py {name} --megabytes {megabytes} --saves {saves} --seconds {seconds} --frozen {frozen}"
        options += f" --nodes {ranks}" * (ranks > 1)
        self.client: subprocess.Popen[str] = self.project.start(
            f"exec p2pctl run --name {name} {options} -- python3 {program} {arguments} > ../{name}.log 2>&1"
        )
        self.id = wait_until(self._find, seconds=patience, every=0.2)

    def _find(self) -> str | None:
        assert self.client.poll() is None, self.output()
        return next((job["id"] for job in self.lab.get("/jobs?limit=1000")["jobs"] if job["name"] == self.name), None)

    def output(self) -> str:
        """What ``run`` has printed, without the program's steps."""
        return re.sub(r".*training after save.*\n", "", self.lab.laptop.path(f"{self.name}.log").read_text())

    def record(self) -> dict[str, Any]:
        return self.lab.job(self.id)

    def events(self, kind: str | None = None) -> list[Event]:
        """The program's events in order. Those of a host that is off are as of the last call."""
        for host in self.lab.hosts.values():
            with suppress(FileNotFoundError):
                if host.is_on:
                    lines = host.path(f"/tmp/{self.name}.events").read_text().split("\n")[:-1]
                    self._events[host.name] = [json.loads(line) for line in lines]
        found = (event for events in self._events.values() for event in events if kind in (None, event["event"]))
        return sorted(found, key=lambda event: event["at"])

    def wait_until(self, condition: Callable[[], T | None], *, attempts: int = 1) -> T:
        """Return the first true value of `condition`. Raise `Failed` once the job has used up `attempts`."""

        def check() -> T | None:
            if value := condition():
                return value
            record = self.record()
            if record["state"] in ("failed", "cancelled") or record["failed_attempts"] >= attempts:
                raise Failed(f"an attempt failed after {len(self.events('saved'))} saves: {record['error']}")
            return None

        return wait_until(check, seconds=self._patience, every=0.2, longest=0.5)

    def wait_for(self, kind: str, *, saves: int = 0, after: float = 0, attempts: int = 1) -> Event:
        """The first such event of rank 0."""

        def found() -> Event | None:
            events = (event for event in self.events(kind) if event["rank"] == 0 and event["at"] > after)
            return next((event for event in events if event["saves"] >= saves), None)

        return self.wait_until(found, attempts=attempts)

    def host(self, rank: int = 0) -> Machine:
        """The host on which this rank started last."""
        return self.lab[[event for event in self.events("start") if event["rank"] == rank][-1]["host"]]

    def protected_save(self) -> int:
        """The number of the newest save in the job's snapshot, or 0."""
        host = next(host for host in self.lab.hosts.values() if host.is_on)
        status, listing = self.lab.request(host, "GET", f"/jobs/{self.id}/files?snapshot=1")
        paths = " ".join(file["path"] for file in listing["files"]) if status == 200 else ""
        return max(map(int, re.findall(r"checkpoint-(\d+)/trainer_state", paths)), default=0)

    def go(self, held: int) -> None:
        """Let the program continue after this save, at which ``--hold`` stops it."""
        self._signal(f"go-{held}")

    def unpause(self, paused: int) -> None:
        self._signal(f"delete-{paused}")

    def _signal(self, name: str) -> None:
        for host in self.lab.hosts.values():
            if host.is_on:
                host.path(f"/tmp/{self.name}.{name}").touch()

    def finish(self, *, attempts: int = 1) -> float:
        """Wait for ``run`` to exit, and return the time at which it did."""
        self.wait_until(lambda: self.client.poll() is not None, attempts=attempts)
        if self.client.returncode:
            raise Failed(f"run exited with code {self.client.returncode}: {self.output()[-2_000:]}")
        return time.time()

    def has_right_weights(self) -> bool:
        """Whether the laptop has exactly the checkpoints that an undisturbed run leaves."""
        kept = [(save, rank) for save in range(1, self.saves + 1)[-rotating.KEPT :] for rank in range(self.ranks)]
        files = {f"checkpoint-{save}/{rotating.shard_name(rank, self.ranks)}": (save, rank) for save, rank in kept}
        out = self.project.path("out")
        return {str(file.relative_to(out)) for file in out.rglob("*.safetensors")} == files.keys() and all(
            rotating.has_content(out / name, self._content(shard)) for name, shard in files.items()
        )

    def shards_on(self, host: Machine) -> set[Shard]:
        """The shards that are complete in any file of the host, whatever its name."""
        size = rotating.HEADER + self._megabytes * rotating.BLOCK
        saved = {(event["saves"], event["rank"]) for event in self.events("saved")}
        found = set()
        for file in host.run(f"find . -type f -size {size}c 2>/dev/null || true").split():
            with suppress(FileNotFoundError):
                found |= {shard for shard in saved if rotating.has_content(host.path(file), self._content(shard))}
        return found

    def _content(self, shard: Shard) -> Iterator[bytes]:
        seed = rotating.FIRST_SEED
        for _ in range(shard[0]):
            seed = rotating.next_seed(seed)
        return rotating.shard(seed, shard[1], self._megabytes, self._frozen)

    def close(self) -> None:
        if self.client.poll() is None:
            self.lab.laptop.attempt(f"p2pctl cancel {self.id}")
            self.client.kill()
            self.client.wait()


class Traffic:
    """The bytes that each of these machines has received since now."""

    def __init__(self, machines: Iterable[Machine]) -> None:
        self._before = {machine: machine.received_bytes() for machine in machines}

    def received(self) -> dict[str, int]:
        return {host.name: host.received_bytes() - before for host, before in self._before.items() if host.is_on}


class DiskUse:
    """Samples the free space of the hosts' disks while it is entered. Open files that were deleted count as used."""

    def __init__(self, hosts: Iterable[Machine]) -> None:
        self._before = {host: free_bytes(host) for host in hosts}
        self.least_free = dict(self._before)
        self.seconds_in_reserve = dict.fromkeys(self._before, 0.0)
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._sample)

    def __enter__(self) -> DiskUse:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()

    def peak(self, host: Machine) -> int:
        return self._before[host] - self.least_free[host]

    def _sample(self) -> None:
        now = time.monotonic()
        while not self._stop.wait(0.02):
            before, now = now, time.monotonic()
            for host, least in self.least_free.items():
                free = free_bytes(host)
                self.least_free[host] = min(least, free)
                self.seconds_in_reserve[host] += (now - before) * (free < RESERVE_BYTES)


def free_bytes(host: Machine) -> int:
    return shutil.disk_usage(host.path("/")).free


@contextmanager
def small_disks(hosts: Iterable[Machine], room: int) -> Iterator[None]:
    """Fill the disks until `room` bytes are free beyond a node's reserve. This takes no real disk space."""
    files = {host.path("/var/tmp/filling"): free_bytes(host) - RESERVE_BYTES - room for host in hosts}
    try:
        for file, size in files.items():
            with file.open("wb") as stream:
                os.posix_fallocate(stream.fileno(), 0, size)
        yield
    finally:
        for file in files:
            file.unlink(missing_ok=True)


def is_healthy_voter(lab: Lab, host: Machine) -> bool:
    """Whether the host has a vote, accepts a submission, and applies it to its own copy of the queue."""
    status, job = lab.request(host, "POST", "/jobs", {"command": ["true"], "not_before": "+1h"})
    if status != 201:
        return False
    lab.request(host, "POST", f"/jobs/{job['id']}/cancel", {})
    index = lab.job(job["id"])["as_of"]["index"]
    has_applied = lab.request(host, "GET", f"/jobs/{job['id']}?min_index={index}")[0] == 200
    return has_applied and host.name in lab.get("/status")["voters"]
