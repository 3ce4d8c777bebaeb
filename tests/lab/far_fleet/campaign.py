"""Runs the fleet, cuts the power at a fixed pace, and then downloads the games of every completed job."""

from __future__ import annotations

import itertools
import json
import random
import shutil
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass, field
from http.client import HTTPException
from pathlib import Path
from typing import Any

import psutil

from tests.lab.far_fleet import records
from tests.lab.far_fleet.fleet import HOME, HOSTS, NAMES, Fleet, prepare_checkout
from tests.lab.far_fleet.workload import Workload
from tests.lab.lab import Lab, eventually

VICTIMS = ("leader", "other", "leader", HOME, "leader", "other")
LONGEST_WARM_UP_SECONDS = 120
FETCH_ROUNDS = 3
FETCH_PAUSE_SECONDS = 8
FETCH_THREADS = 16


@dataclass(frozen=True, kw_only=True)
class Plan:
    commit: str = ""  # empty for this checkout
    seconds: float = 1_800
    cut_every_seconds: float = 300  # the first cut comes after half of it
    off_seconds: float = 60
    workload: Workload = field(default_factory=Workload)
    congestion_control: str = "cubic"
    seed: int = 1


def run(plan: Plan, folder: Path) -> None:
    """Everything is written to the new `folder` as it happens, so an unfinished run can be evaluated too."""
    with Lab(HOSTS, shared_folder=folder) as lab, tempfile.TemporaryDirectory() as scratch:
        Path(shutil.copy(Path(__file__).with_name("program.py"), folder)).chmod(0o644)
        checkout = Path(scratch, "p2p")
        prepare_checkout(plan.commit, checkout)
        fleet = Fleet(lab)
        fleet.install(checkout, plan.workload.jobs_file())
        campaign = Campaign(plan, fleet, folder)
        with fleet.far_apart(plan.seed, plan.congestion_control):
            campaign.start()
            campaign.warm_up()
            campaign.measure()
        campaign.fetch_games()


class Campaign:
    def __init__(self, plan: Plan, fleet: Fleet, folder: Path) -> None:
        self._plan = plan
        self._fleet = fleet
        self._lab = fleet.lab
        self._folder = folder
        self._random = random.Random(plan.seed)

    def start(self) -> None:
        self._note("start", hosts=NAMES, plan=asdict(self._plan))
        for host in self._lab.machines:
            self._fleet.start(host)
        first_model = {**self._plan.workload.first_model(), "unique_key": "first-model"}
        first_model["requires"] = {"gpus": 1, "node": NAMES[0]}
        eventually(lambda: self._try("POST", "/jobs", first_model))

    def warm_up(self) -> None:
        """Wait until every host has started a job with the first model."""
        deadline = time.time() + LONGEST_WARM_UP_SECONDS
        while time.time() < deadline:
            if {process.host for process in records.read_processes(self._folder) if process.model} == set(NAMES):
                return
            time.sleep(1)

    def measure(self) -> None:
        psutil.cpu_percent()
        begin = self._note("begin")
        end = begin + self._plan.seconds
        for number, role in enumerate(itertools.cycle(VICTIMS)):
            moment = begin + (number + 0.5) * self._plan.cut_every_seconds
            if moment + self._plan.off_seconds > end:
                break
            _sleep_until(moment)
            victim = self._victim(role)
            self._cut(victim)
            _sleep_until(moment + self._plan.off_seconds)
            self._boot(victim)
        _sleep_until(end)
        self._note("end", cpu_percent=psutil.cpu_percent())
        self._cut(HOME)

    def fetch_games(self) -> None:
        """The slow host is off, to show whether its last games were copied. It boots only if some are missing."""
        jobs = self._all_jobs()
        (self._folder / records.JOBS).write_text(json.dumps(jobs))
        missing = self._fetch(list(records.read(self._folder).completed_self_play()))
        if missing:
            self._boot(HOME)
            self._fetch(missing, rounds=2 * FETCH_ROUNDS)
        self._note("checked")

    def _victim(self, role: str) -> str:
        elected = [event for event in records.read_events(self._folder) if event.name == "LEADER_ELECTED"]
        leader = max(elected, key=lambda event: int(event.fields["term"])).fields["node"]
        others = [name for name in self._random.sample(NAMES, len(NAMES)) if name not in (leader, HOME)]
        return {"leader": leader, "other": others[0], HOME: HOME}[role]

    def _cut(self, name: str) -> None:
        self._note("cut", host=name)
        self._lab[name].cut_power()

    def _boot(self, name: str) -> None:
        self._lab[name].power_on()
        self._note("boot", host=name)
        self._fleet.start(self._lab[name])

    def _all_jobs(self) -> list[dict[str, Any]]:
        page = self._lab.get("/jobs?limit=1000")
        jobs = page["jobs"]
        while page["jobs"] and page.get("cursor"):
            page = self._lab.get(f"/jobs?limit=1000&cursor={page['cursor']}")
            jobs += page["jobs"]
        return jobs

    def _fetch(self, jobs: list[str], rounds: int = FETCH_ROUNDS) -> list[str]:
        """Return the jobs whose games could not be downloaded."""
        for _ in range(rounds):
            with ThreadPoolExecutor(FETCH_THREADS) as pool:
                arrived = list(pool.map(self._fetch_job, jobs))
            jobs = [job for job, has_arrived in zip(jobs, arrived, strict=True) if not has_arrived]
            if not jobs:
                break
            time.sleep(FETCH_PAUSE_SECONDS)
        return jobs

    def _fetch_job(self, job: str) -> bool:
        try:
            digest = self._fleet.digest_of_games(job, self._random.choice(self._fleet.reachable()))
        except (OSError, HTTPException) as error:
            self._note("error", message=f"the games of {job}: {error!r}")
            return False
        self._note("fetched", job=job, digest=digest, needed_home=self._lab[HOME].is_on)
        return True

    def _try(self, method: str, path: str, body: Any = None) -> Any:
        try:
            return self._fleet.call(method, path, body)
        except (OSError, HTTPException) as error:
            self._note("error", message=repr(error))
            return None

    def _note(self, action: str, **fields: Any) -> float:
        now = time.time()
        with (self._folder / records.ACTIONS).open("a") as file:
            file.write(json.dumps({"at": now, "action": action, **fields}) + "\n")
        return now


def _sleep_until(moment: float) -> None:
    time.sleep(max(moment - time.time(), 0))
