"""A worker that follows and publishes on three real nodes, through a restart, a lost machine and a roll-back."""

import json
import signal
import sys
from pathlib import Path

import psutil
import pytest

from tests.support.inside import p2pctl
from tests.support.nodes import QUICK, ClusterProcesses, wait_until

WORKER = """
import itertools, json, os, pathlib, signal, sys, time, zipfile
signal.signal(signal.SIGTERM, lambda *_: sys.exit(zipfile.ZipFile("batches/last", "w").writestr("rows", "")))
control, seed = pathlib.Path(sys.argv[1]), sys.argv[2]
os.makedirs("batches", exist_ok=True)
for number in itertools.count(1):
    while True:
        models = [path.read_text() for path in sorted(pathlib.Path("models").glob("*/net"))]
        state = {"pid": os.getpid(), "seed": seed, "models": models, "batches": sorted(os.listdir("batches"))}
        (control / "state.tmp").write_text(json.dumps(state))
        os.rename(control / "state.tmp", control / "state")
        if (control / "one_more").exists():
            break
        time.sleep(0.05)
    pathlib.Path("batches/next.tmp").write_text(f"{seed} {number} {models[-1:]}")
    os.rename("batches/next.tmp", f"batches/{seed}-{number}")
    (control / "one_more").unlink()
"""
JOBS = """
kinds:
  worker:
    service: true
    working_dir: code
    command: [{python}, worker.py, {control}, "{{seed}}"]
    params: {{seed: 1}}
    follow: {{models: net@last2}}
    outputs: ["batches/*"]
    publish: batches
    keep: 3
    requires: {{cpus: 0.1}}
    populate: {{pending: 1, seed_param: seed}}
"""
READER = """
  reader:
    command: [sh, -c, "until [ -e {control}/read ]; do sleep 0.05; done"]
    inputs: {{batches: batches@new}}
    requires: {{cpus: 0.1}}
    populate: {{after: {{batches: 1}}}}
"""


class Fleet:
    def __init__(self, cluster: ClusterProcesses, folder: Path) -> None:
        self.cluster, self.folder = cluster, folder
        (folder / "code").mkdir()
        (folder / "code" / "worker.py").write_text(WORKER)

    def ask(self, *words: object) -> str:
        said = p2pctl(*map(str, words), via=self.cluster.leader())
        assert said.code == 0, said.err
        return said.out

    def apply(self, text: str) -> None:
        (self.folder / "jobs.yaml").write_text(text.format(python=sys.executable, control=self.folder))
        self.ask("jobs", "apply", self.folder / "jobs.yaml")

    def put_model(self, text: str) -> None:
        (self.folder / "net").write_text(text)
        self.ask("files", "put", self.folder / "net", "net")
        wait_until(lambda: self.state().get("models", [])[-1:] == [text])

    def state(self) -> dict:
        return json.loads(path.read_text()) if (path := self.folder / "state").exists() else {}

    def save(self) -> None:
        (request := self.folder / "one_more").touch()
        wait_until(lambda: not request.exists())

    def versions(self) -> list[int]:
        status, found = self.cluster.leader().request("GET", "/files/batches")
        return sorted(row["version"] for row in found["versions"]) if status == 200 else []

    def batch(self, version: int) -> str:
        """Waits until it is the newest."""
        wait_until(lambda: max(self.versions(), default=0) >= version)
        assert max(self.versions()) == version
        self.ask("files", "get", f"batches@{version}", target := self.folder / f"got-{version}")
        (file,) = target.glob("batches/*")
        return file.read_text(errors="replace")

    def worker(self) -> dict:
        (job,) = self.cluster.leader().request("GET", "/jobs?kind=worker")[1]["jobs"]
        return job


@pytest.fixture
def fleet(tmp_path):
    (empty := tmp_path / "empty.yaml").write_text("kinds: {}")
    settings = QUICK | {"populator": {"enabled": True}}
    with ClusterProcesses(tmp_path / "nodes", flags=("--jobs-file", str(empty)), settings=settings) as cluster:
        yield Fleet(cluster.start(voters=3), tmp_path)


def test_each_save_is_published_once_and_a_roll_back_reaches_the_worker(fleet):
    (fleet.folder / "net").write_text("good")
    fleet.ask("files", "put", fleet.folder / "net", "net")
    fleet.apply(JOBS)
    fleet.save()
    first = fleet.state()
    assert fleet.batch(1) == f"{first['seed']} 1 ['good']"

    host = fleet.cluster[fleet.worker()["worker"]]
    host.kill(signal.SIGTERM)
    fleet.save()
    fleet.cluster.restore()
    assert fleet.batch(2) == f"{first['seed']} 2 ['good']"
    fleet.put_model("bad")
    for version in (3, 4):
        fleet.save()
        assert fleet.batch(version) == f"{first['seed']} {version} ['bad']"
    wait_until(lambda: len(fleet.state()["batches"]) == 3)
    assert fleet.state()["pid"] == first["pid"]

    host.destroy()
    second = wait_until(lambda: (state := fleet.state())["pid"] != first["pid"] and state)
    fleet.save()
    assert fleet.batch(5) == f"{second['seed']} 1 ['bad']" and second["seed"] != first["seed"]

    fleet.ask("files", "rollback", "net@1")
    third = wait_until(lambda: (state := fleet.state())["pid"] != second["pid"] and state)
    assert (third["models"], third["batches"]) == (["good"], []) and max(fleet.versions(), default=0) <= 2
    fleet.save()
    assert fleet.batch(6) == f"{third['seed']} 1 ['good']"

    fleet.apply("kinds: {{}}")
    assert fleet.batch(7).startswith("PK")


@pytest.mark.campaign("variants")
def test_worker_is_paused_while_its_reader_is_behind_even_if_its_node_restarts(fleet):
    (fleet.folder / "net").write_text("good")
    fleet.ask("files", "put", fleet.folder / "net", "net")
    fleet.apply(JOBS + READER)
    for version in range(1, 5):
        fleet.save()
        fleet.batch(version)
    process = psutil.Process(fleet.state()["pid"])
    wait_until(lambda: process.status() == psutil.STATUS_STOPPED and "paused" in str(fleet.worker()["warnings"]))
    fleet.cluster[fleet.worker()["worker"]].kill(signal.SIGTERM)
    (fleet.folder / "read").touch()
    fleet.cluster.restore()
    fleet.save()
    assert fleet.batch(5).endswith("5 ['good']") and fleet.state()["pid"] == process.pid
