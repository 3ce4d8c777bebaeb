"""Unchanged KataGo learns with one long-lived `selfplay`, through a power cut and a roll-back.

conda-forge has the engine, but not the training scripts. KATAGO_SOURCE names a checkout that has them.
"""

from __future__ import annotations

import os
import re
from collections import Counter
from pathlib import Path
from typing import NamedTuple

import pytest

from coordination.jobs.values.choices import ranges_of
from tests.lab import packages
from tests.lab.lab import Lab, eventually
from tests.support.nodes import wait_until
from tests.support.warned_jobs import warned

pytestmark = pytest.mark.campaign("unattended")

FLEET = Path(__file__).with_name("katago_fleet")
NAMES = ("games", "net", "best")
LEAST_GAIN_ELO = 200  # over the player without a net
HUNG_SECONDS = 1_200
LIST_GAMES = """
import pathlib, zipfile
for file in pathlib.Path("games").rglob("*"):
    if file.is_file():
        print(file, zipfile.is_zipfile(file) and zipfile.ZipFile(file).testzip() is None)
"""


class GameFile(NamedTuple):
    """A file in a version of `games`."""

    version: int
    path: str  # selfplay/NET/tdata/RANDOM.npz
    is_whole: bool

    @property
    def trainer(self):
        return trainer_of(self.path.split("/")[1])


class Fleet:
    """The running fleet. It remembers finished jobs, and versions that are withdrawn later."""

    def __init__(self, lab):
        self.lab, self.jobs, self.logs = lab, {}, {}
        self.versions = {name: {} for name in NAMES}

    def observe_until(self, condition):
        def observe():
            self.observe()
            return condition()

        return wait_until(observe, seconds=HUNG_SECONDS, every=2, longest=2)

    def observe(self):
        for kind in ("training", "gatekeeper"):
            for job in self.lab.get(f"/jobs?kind={kind}&state=completed&limit=1000")["jobs"]:
                if job["id"] not in self.jobs:
                    reported = self.lab.get(f"/results?jobs={job['id']}")["runs"][0]["metrics"]
                    self.jobs[job["id"]] = self.lab.job(job["id"]) | {"reported": reported}
                    self.logs[job["id"]] = self.lab.get(f"/jobs/{job['id']}/logs")
        for name in NAMES:
            self.versions[name] |= self.current(name)
        for job in self.lab.get("/jobs?state=failed")["jobs"]:
            pytest.fail(self.lab.laptop.run(f"p2pctl job {job['id']}; p2pctl logs {job['id']} 2>&1 | tail -30 || true"))

    def current(self, name):
        """The versions of a name that are not withdrawn, by number."""
        if name not in [file["name"] for file in self.lab.get("/files")["files"]]:
            return {}
        return {version["version"]: version for version in self.lab.get(f"/files/{name}?limit=1000")["versions"]}

    def completed(self, kind):
        return sorted((job for job in self.jobs.values() if job["kind"] == kind), key=lambda job: job["finished_at"])

    def maker(self, name, number):
        return self.versions[name][number]["made_by"]["job"]

    def player(self):
        """The record of the running `selfplay`, or None."""
        running = self.lab.get("/jobs?kind=selfplay&state=running")["jobs"]
        return self.lab.job(running[0]["id"]) if running else None

    def trainers_of_played_nets(self):
        """The jobs that trained the nets with which the present `selfplay` process has played, in that order."""
        player = self.player()
        log = self.lab.get(f"/jobs/{player['id']}/logs") if player else ""
        nets = re.findall(r"(?:starting game on|changing midgame to) new neural net: (go-\S+)", log)
        return list(dict.fromkeys(map(trainer_of, nets)))

    def wait_for_games(self, count):
        newest = max(self.current("games") | self.versions["games"])
        self.observe_until(lambda: max(self.versions["games"]) >= newest + count)

    def game_files(self):
        """The files that a job gets if it reads all versions of `games`."""
        listing = self.run("--working-dir audit --input games@last1000:games -- python3 list_games.py")
        lines = re.findall(r"^games/(\d+)/(\S+) (True|False)$", listing, re.MULTILINE)
        return {GameFile(int(version), path, is_whole == "True") for version, path, is_whole in lines}

    def run(self, arguments):
        """The standard output of a new job."""
        job = self.lab.laptop.run(f"p2pctl submit {arguments}").strip()
        self.lab.wait_for(job, "completed")
        return self.lab.get(f"/jobs/{job}/logs")


def trainer_of(net):
    """The id of the job that trained the net with this name. None for KataGo's player without a net."""
    return None if net == "random" else re.fullmatch(r"go-(.+)-s\d+-d\d+", net)[1]


def metric(job, name):
    return job["reported"][name]["last"]


def numbers(text):
    return {number for first, last in ranges_of(text) for number in range(first, last + 1)}


def parents(version):
    return {
        (ingredient["name"], number)
        for ingredient in version["made_by"]["made_from"]
        if "name" in ingredient
        for number in numbers(ingredient["versions"])
    }


def files_in(folder, prefix):
    files = (file for file in folder.rglob("*") if file.is_file())
    return {f"{prefix}/{file.relative_to(folder)}": file.read_bytes() for file in files}


@pytest.fixture(scope="module")
def project_files():
    source = os.environ.get("KATAGO_SOURCE")
    if not source:  # also in CI, which has no such checkout
        pytest.skip(f"KataGo is not installed: set KATAGO_SOURCE to a checkout of its tag v{packages.KATAGO_VERSION}")
    files = files_in(FLEET / "game", "game") | {"audit/list_games.py": LIST_GAMES}
    for folder in ("python", "cpp/configs"):
        files |= files_in(Path(source, folder), f"game/KataGo/{folder}")
    assert "game/KataGo/python/train.py" in files, f"{source} is not a checkout of KataGo"
    return files | {"jobs.yaml": (FLEET / "jobs.yaml").read_text().replace(": PROGRAMS", f": {packages.katago()}")}


@pytest.fixture(scope="module")
def fleet(project_files):
    with Lab(preinstalled=True) as lab:
        lab.install()
        lab.inventory["settings"] = {"populator": {"enabled": True}}
        lab.up()
        eventually(lambda: len(lab.get("/status?brief=1")["voters"]) == 3)
        lab.laptop.write(project_files)
        lab.laptop.run("p2pctl jobs apply jobs.yaml")
        yield Fleet(lab)


class Start(NamedTuple):
    first_player: dict
    last_player: dict
    log: str
    trainers: list[str]
    jobs: list[dict]


@pytest.fixture(scope="module")
def start(fleet):
    """The undisturbed fleet, until `selfplay` has played with two nets."""
    first_player = fleet.observe_until(fleet.player)
    fleet.observe_until(lambda: len(fleet.trainers_of_played_nets()) >= 2)
    fleet.wait_for_games(3)
    log = fleet.lab.get(f"/jobs/{first_player['id']}/logs")
    jobs = fleet.lab.get("/jobs?limit=1000")["jobs"]
    return Start(first_player, fleet.player(), log, fleet.trainers_of_played_nets(), jobs)


class PowerCut(NamedTuple):
    published: set[int]  # the versions of `games` just before it
    files: set[GameFile]  # while the host is still off
    trainers: list[str]  # of the nets with which the next `selfplay` has played


@pytest.fixture(scope="module")
def power_cut(fleet, start):
    """The host of `selfplay` is off until another one has published games."""
    lab, host = fleet.lab, fleet.lab[start.last_player["worker"]]
    print(f"{host.name} loses power; the leader is {lab.leader().name}")
    lab.use(next(other for other in lab.hosts.values() if other is not host))
    published = set(fleet.current("games"))
    host.cut_power()
    fleet.observe_until(lambda: (player := fleet.player()) and player["worker"] != host.name)
    fleet.wait_for_games(3)
    cut = PowerCut(published, fleet.game_files(), fleet.trainers_of_played_nets())
    lab.revive()
    return cut


class RollBack(NamedTuple):
    withdrawn: set[tuple[str, int]]
    new_trainers: list[str]
    files_before: set[GameFile]
    files_after: set[GameFile]


@pytest.fixture(scope="module")
def roll_back(fleet, power_cut):
    """The fleet returns to its first net, and runs until `selfplay` plays with a net two generations later."""
    files_before = fleet.game_files()
    response = fleet.lab.json("files rollback net@1")
    print(f"the roll-back withdraws {response['withdrawn']}")
    ranges = dict(text.split("@") for text in response["withdrawn"])
    withdrawn = {(name, number) for name, text in ranges.items() for number in numbers(text)}
    for name, number in withdrawn:
        if number not in fleet.versions[name]:
            (fleet.versions[name][number],) = fleet.lab.get(f"/files/{name}@{number}")["versions"]
    last = max(numbers(ranges["net"]))

    def new_trainers():
        return [fleet.maker("net", number) for number in sorted(fleet.versions["net"]) if number > last]

    fleet.observe_until(lambda: set(fleet.trainers_of_played_nets()) & set(new_trainers()[1:]))
    fleet.wait_for_games(3)
    files_after = fleet.game_files()
    fleet.observe()
    return RollBack(withdrawn, new_trainers(), files_before, files_after)


def test_one_selfplay_process_changes_to_new_nets(fleet, start):
    assert [start.last_player[key] for key in ("id", "attempt")] == [start.first_player["id"], 1]
    assert start.log.count("Self Play Engine starting") == 1
    loaded = [trainer_of(net) for net in re.findall(r"Loaded latest neural net (go-\S+)", start.log)]
    trained = [fleet.maker("net", number) for number in sorted(fleet.current("net"))]
    assert len(loaded) >= 2
    assert loaded == [trainer for trainer in trained if trainer in loaded]


def test_no_job_has_a_warning_until_the_power_cut(start):
    assert warned(start.jobs) == {}


def test_power_cut_loses_no_published_games(power_cut):
    assert {file.version for file in power_cut.files} > power_cut.published


def test_selfplay_continues_with_a_recent_net_after_the_power_cut(fleet, start, power_cut):
    trained = [fleet.maker("net", number) for number in sorted(fleet.versions["net"])]
    assert trained.index(power_cut.trainers[0]) >= trained.index(start.trainers[-1])


def test_each_file_is_published_once_and_whole(fleet, power_cut, roll_back):
    files = power_cut.files | roll_back.files_before | roll_back.files_after
    print(f"{len(files)} files were checked, of {len(fleet.versions['games'])} versions")
    assert [file for file in files if not file.is_whole] == []
    assert [file for file in files if not re.fullmatch(r"selfplay/[^/]+/tdata/\w+\.npz", file.path)] == []
    assert max(Counter(file.path for file in files).values()) == 1
    assert max(Counter(file.version for file in files).values()) == 1
    assert max(Counter(version["root"] for version in fleet.versions["games"].values()).values()) == 1


def test_nothing_descends_from_a_withdrawn_net(fleet, roll_back):
    for name in NAMES:
        for number, version in fleet.current(name).items():
            assert not {(name, number), *parents(version)} & roll_back.withdrawn


def test_no_game_of_a_withdrawn_net_is_left(fleet, roll_back):
    """KataGo names the folder of the games after their net, so this does not rely on the recorded lineage."""
    withdrawn = {fleet.maker(name, number) for name, number in roll_back.withdrawn if name == "net"}
    assert withdrawn & {file.trainer for file in roll_back.files_before}
    assert not withdrawn & {file.trainer for file in roll_back.files_after}


def test_games_of_a_new_net_are_published_after_the_roll_back(roll_back):
    assert set(roll_back.new_trainers) & {file.trainer for file in roll_back.files_after}


def test_each_training_continues_the_previous_surviving_net(fleet, roll_back):
    nets = sorted(number for number in fleet.versions["net"] if ("net", number) not in roll_back.withdrawn)
    fleet.observe_until(lambda: fleet.maker("net", nets[-1]) in fleet.jobs)
    assert len(nets) >= 3
    samples = 0  # KataGo's own count of the samples that a net has seen
    for number in nets:
        job = fleet.jobs[fleet.maker("net", number)]
        assert samples == metric(job, "samples_before") < metric(job, "samples_after")
        samples = metric(job, "samples_after")


def test_gatekeeper_promotes_exactly_the_winners(fleet, roll_back):
    """KataGo rejects a candidate without a match if its file is older than that of the best net."""
    for job in fleet.completed("gatekeeper"):
        log = fleet.logs[job["id"]]
        verdict = re.search(r"Candidate (won|lost) match", log)
        assert verdict, log
        assert bool(job.get("published")) == (verdict[1] == "won")


def test_tournament_rates_the_best_net_above_the_player_without_a_net(fleet, roll_back):
    table = re.findall(r"^(\S+) *: *(\S+) \+/-", fleet.run("--kind tournament"), re.MULTILINE)
    elos = {name: float(elo) for name, elo in table}
    ratings = {name: round(elo - elos["random"]) for name, elo in sorted(elos.items()) if name != "random"}
    print(f"after {len(fleet.completed('training'))} trainings: {ratings}")
    assert ratings[max(ratings)] >= LEAST_GAIN_ELO
