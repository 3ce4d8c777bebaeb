"""The ways to run the `programs` on the lab's hosts: our nodes, Ray actors, and plain processes."""

from __future__ import annotations

import json
import secrets
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Protocol

import yaml

from bench.harness import ROOT
from bench.long_lived import programs
from tests.lab import packages
from tests.lab.lab import Lab, eventually
from tests.lab.machine import Machine
from tests.support.patience import HUNG

Event = dict[str, Any]
PYTHON = ["python3", "programs.py"]
WORKERS_CPUS = 3  # of each host's four, which leaves one for the trainer or the endpoint
RAY_PORT, RAY_ENDPOINT_PORT = 6379, 8000
FILES = (Path(programs.__file__), ROOT / "bench/peers/with_ray_actors.py", ROOT / "p2p/features/engines/start_ray.py")


class Bed:
    """A lab whose machines have the programs in the folder ``loop``, and the events of the current measurement."""

    def __init__(self, lab: Lab) -> None:
        self.lab, self.hosts = lab, list(lab.hosts.values())
        self._file = lab.laptop.path(str(programs.EVENTS))
        self._events: list[Event] = []
        self._bytes_read = 0
        for machine in (lab.laptop, *self.hosts):
            machine.write({f"loop/{file.name}": file.read_text() for file in FILES})
            machine.run("sync -f .")
        self._file.touch()
        self._file.chmod(0o666)

    def events(self, name: str) -> list[Event]:
        with self._file.open("rb") as file:
            file.seek(self._bytes_read)
            lines = [line for line in file if line.endswith(b"\n")]
        self._bytes_read += sum(map(len, lines))
        self._events += map(json.loads, lines)
        return [event for event in self._events if event["event"] == name]

    def forget_events(self) -> None:
        self._events, self._bytes_read = [], self._file.stat().st_size


class System(Protocol):
    """It serves one measurement."""

    def start_workers(self, per_host: int, how: str, *, trains: bool = False) -> None: ...

    def promote(self, generation: int, megabytes: int) -> float:
        """Returns the time of the publication."""

    def roll_back(self, generation: int) -> None: ...

    def start_endpoint(self) -> str:
        """Returns the laptop's command that sends requests to it."""

    def head(self) -> Machine: ...

    def start_program(self) -> None:
        """Asks for a new process that saves a model, without waiting for it."""

    def kept_generation(self) -> int | None:
        """The newest model that the system still has."""


# -- our nodes ---------------------------------------------------------------------------------------------------------


class Fleet:
    def __init__(self, bed: Bed, run: str) -> None:
        self._lab, self._hosts = bed.lab, len(bed.hosts)
        self._best, self._rollouts = f"best-{run}", f"rollouts-{run}"
        self._kinds: dict[str, Any] = {}
        command = [*PYTHON, "promote", "{generation}", "{megabytes}"]
        self._add(promote=self._trainer(command) | {"params": {"generation": 1, "megabytes": 1}})

    def start_workers(self, per_host: int, how: str, *, trains: bool = False) -> None:
        kinds = {"rollout": self._worker(per_host, how) | {"service": True, "outputs": ["batches/*"]}}
        kinds["rollout"]["follow"] = {"policies": f"{self._best}@last2"}
        if trains:
            kinds["train"] = self._trainer([*PYTHON, "train"]) | {
                "inputs": {"batches": f"{self._rollouts}@new", "previous": f"{self._best}@latest"},
                "populate": {"after": {self._rollouts: programs.BATCHES_PER_TRAINING}},
            }
        self._add(**kinds)

    def start_jobs(self) -> None:
        """Each job plays one batch, and another always waits for its slot."""
        self._add(job=self._worker(1, "compute", "1") | {"outputs": ["batches"], "populate": {"pending": 6}})

    def promote(self, generation: int, megabytes: int) -> float:
        job = {"kind": "promote", "params": {"generation": generation, "megabytes": megabytes}}
        self._lab.wait_for(self._post("/jobs", job)["id"], "completed")
        return float(self._newest(self._best)["created_at"])

    def roll_back(self, generation: int) -> None:
        self._post(f"/files/{self._best}/rollback", {"version": generation})

    def start_endpoint(self) -> str:
        endpoint = {"service": True, "working_dir": "loop", "command": [*PYTHON, "serve", "best/model"]}
        self._add(endpoint=endpoint | {"inputs": {"best": f"{self._best}@latest"}, "populate": {"pending": 1}})
        eventually(lambda: self._lab.get("/jobs?kind=endpoint&state=running")["jobs"])
        return "p2pctl jobs port-forward endpoint -- python3 loop/programs.py ask {url}"

    def head(self) -> Machine:
        return self._lab.leader()

    def start_program(self) -> None:
        self._post("/jobs", {"kind": "promote", "publish": "unused"})

    def kept_generation(self) -> int | None:
        self._lab.use(self.head())
        return int(self._lab.laptop.run(f"p2pctl files get {self._best} kept/ > /dev/null; head -n 1 kept/model"))

    def published_batches(self) -> int:
        return int(self._newest(self._rollouts)["version"])

    def stop(self) -> None:
        self._kinds = {}
        self._add()
        eventually(lambda: not any(self._lab.get(f"/jobs?state={state}")["jobs"] for state in ("pending", "running")))

    def _newest(self, name: str) -> dict[str, Any]:
        return dict(self._lab.get(f"/files/{name}")["versions"][0])

    def _worker(self, per_host: int, *arguments: str) -> dict[str, Any]:
        return {
            "working_dir": "loop",
            "command": [*PYTHON, "rollout", *arguments],
            "publish": self._rollouts,
            "keep": 200,
            "requires": {"cpus": WORKERS_CPUS / per_host},
            "populate": {"pending": per_host * self._hosts},
        }

    def _trainer(self, command: list[str]) -> dict[str, Any]:
        return {"working_dir": "loop", "command": command, "outputs": ["model"], "publish": self._best, "keep": 5}

    def _add(self, **kinds: dict[str, Any]) -> None:
        self._kinds |= kinds
        self._lab.laptop.write({"jobs.yaml": yaml.safe_dump({"kinds": self._kinds})})
        self._lab.laptop.run("p2pctl jobs apply jobs.yaml")

    def _post(self, path: str, body: dict[str, Any]) -> Any:
        status, response = self._lab.request(self.head(), "POST", path, body)
        assert status in (200, 201), response
        return response


def start_nodes(lab: Lab) -> None:
    lab.install()
    lab.inventory["settings"] = {"populator": {"enabled": True}}
    lab.up()


@contextmanager
def fleet(bed: Bed, run: str) -> Iterator[Fleet]:
    bed.forget_events()
    yield (system := Fleet(bed, run))
    system.stop()


# -- Ray ---------------------------------------------------------------------------------------------------------------


class RayActors:
    def __init__(self, bed: Bed, driver: subprocess.Popen[bytes]) -> None:
        self._bed, self._driver = bed, driver

    def start_workers(self, per_host: int, how: str, *, trains: bool = False) -> None:
        self._call("start_workers", per_host, how, trains)

    def promote(self, generation: int, megabytes: int) -> float:
        self._call("promote", generation, megabytes)
        return float(self._bed.events("published")[-1]["at"])

    def roll_back(self, generation: int) -> None:
        self._call("roll_back", generation)

    def start_endpoint(self) -> str:
        self._call("start_endpoint")
        return f"python3 loop/programs.py ask http://{self._bed.hosts[2].address}:{RAY_ENDPOINT_PORT}"

    def head(self) -> Machine:
        return self._bed.hosts[0]

    def start_program(self) -> None:
        if self._driver.poll() is None:
            self._call("start_program")

    def kept_generation(self) -> int | None:
        """Objects last only as long as their owner, which is the driver."""
        return self._bed.events("trained")[-1]["generation"] if self._driver.poll() is None else None

    def _call(self, *call: object) -> None:
        assert self._driver.stdin
        before = len(self._bed.events("driver returned"))
        self._driver.stdin.write(json.dumps(call).encode() + b"\n")
        self._driver.stdin.flush()
        eventually(lambda: len(self._bed.events("driver returned")) > before or self._driver.poll() is not None)
        assert self._driver.poll() is None, "Ray's driver has exited"


@contextmanager
def ray_actors(bed: Bed) -> Iterator[RayActors]:
    """Starts Ray as `p2p-engine` does, but without TLS, and restarts the lab's hosts afterwards."""
    variables = f"RAY_AUTH_MODE=token RAY_AUTH_TOKEN={secrets.token_hex(32)} RAY_USAGE_STATS_ENABLED=0"
    python = f"{variables} PYTHONPATH=~/loop {packages.environment('ray')}/bin/python"
    head, driver_host, _ = bed.hosts
    address = f"{head.address}:{RAY_PORT}"
    for host in bed.hosts:
        role = f"--head --port {RAY_PORT}" if host is head else f"--address {address}"
        resources = f"--num-cpus 4 --object-store-memory {1 << 30} --node-ip-address {host.address}"
        host.run(f"{python} loop/start_ray.py start {role} {resources}")
    bed.forget_events()
    command = driver_host.login("-c", f"RAY_ADDRESS={address} {python} loop/with_ray_actors.py")
    driver = subprocess.Popen(command, stdin=subprocess.PIPE)
    try:
        yield RayActors(bed, driver)
    finally:
        _restart_hosts(bed)
        with suppress(BrokenPipeError):
            driver.communicate(timeout=HUNG)


# -- plain processes ---------------------------------------------------------------------------------------------------


@contextmanager
def plain_processes(bed: Bed) -> Iterator[None]:
    bed.forget_events()
    for host in bed.hosts:
        host.run("setsid python3 loop/programs.py rollout compute > /dev/null 2>&1 &")
    yield
    _restart_hosts(bed)


def _restart_hosts(bed: Bed) -> None:
    for host in bed.hosts:
        if host.is_on:
            host.cut_power()
        host.power_on()
