"""GRPO with Transformers learns from long-lived workers, and serves its model, through a power cut and a roll-back.

The programs in grpo_fleet/rl know nothing of the cluster. Each batch names the model that sampled it, and each model
lists its batches, so these tests judge by the published files instead of the lineage that the queue has recorded.
"""

from __future__ import annotations

import http.client
import io
import json
import subprocess
import tarfile
import threading
import time
from collections import Counter, defaultdict
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.lab import packages
from tests.lab.lab import Lab, eventually
from tests.support.nodes import wait_until
from tests.support.warned_jobs import warned

pytestmark = pytest.mark.campaign("unattended")

FLEET = Path(__file__).with_name("grpo_fleet")
WORKERS, LINES_PER_BATCH = 3, 10
UNDISTURBED_MODELS = 4
LEARNED_REWARD = 0.6  # guessing gets 0.09
REQUEST_PAUSE_SECONDS = 0.25
WITHDRAWAL_SECONDS = 1  # how long docs/guides/services.md lets a withdrawn model get new connections
HUNG_SECONDS = 1_200


@dataclass
class Response:
    requested_at: float
    model: str = ""
    is_right: bool = False
    error: str = ""


class Fleet:
    """Downloads every version that the running fleet publishes, including those that are withdrawn later."""

    def __init__(self, lab):
        self.lab = lab
        self.responses = []  # of the endpoint
        self.batches = {}  # by version: the files in it
        self.histories = {}  # by version: the trainings that made the model, oldest first
        self.undisturbed_jobs, self.undisturbed_batches = [], []
        self.cut_at = self.rolled_back_at = 0.0
        self.target = 0
        self.first_model_after_rollback = 0

    def observe_until(self, condition):
        def observe():
            self._observe()
            return condition()

        return wait_until(observe, seconds=HUNG_SECONDS, every=1, longest=1)

    def _observe(self):
        newest = {file["name"]: file["version"] for file in self.lab.get("/files")["files"]}
        for version in range(len(self.histories) + 1, newest.get("best", 0) + 1):
            config = self.lab.get(f"/download/best@{version}?path=model/config.json")
            history = self.histories[version] = json.loads(config)["history"]
            print(f"{time.strftime('%X')} best@{version}: training {len(history)}, reward {history[-1]['reward']:.2f}")
        for version in range(len(self.batches) + 1, newest.get("rollouts", 0) + 1):
            self.batches[version] = self._download_batch(version)
        for job in self.lab.get("/jobs?state=failed")["jobs"]:
            pytest.fail(self.lab.laptop.run(f"p2pctl job {job['id']}; p2pctl logs {job['id']} 2>&1 | tail -30 || true"))

    def _download_batch(self, version):
        archive = self.lab.get(f"/download/rollouts@{version}").encode()
        with tarfile.open(fileobj=io.BytesIO(archive)) as files:
            return {file.name: files.extractfile(file).read() for file in files if file.isfile()}

    def model(self, version):
        return self.histories[version][-1]["model"]

    def newest_history(self):
        return self.histories[max(self.histories)]

    def origins(self, versions=None):
        """The first line of each batch, which names the batch, its worker's process and the model that sampled it."""
        files = [file for version in versions or self.batches for file in self.batches[version].values()]
        return [json.loads(file.splitlines()[0]) for file in files]

    def running(self, kind):
        return self.lab.get(f"/jobs?kind={kind}&state=running")["jobs"]

    def served_since(self, moment):
        return [response for response in self.responses if response.requested_at > moment and not response.error]

    def withdrawn_models(self):
        return {self.model(version) for version in range(self.target + 1, self.first_model_after_rollback)}


def ask(lab, address, digit):
    response = Response(time.monotonic())
    try:
        with closing(http.client.HTTPConnection(address.netloc)) as connection:
            connection.sock = lab.laptop.connect(address.hostname, address.port)
            connection.sock.settimeout(HUNG_SECONDS)
            connection.request("GET", f"/{digit}")
            body = json.load(connection.getresponse())
        response.model, response.is_right = (
            body["model"],
            body["completion"] == f"{(digit + 1) % 10} {(digit + 2) % 10}",
        )
    except (OSError, ValueError, http.client.HTTPException) as error:
        response.error = repr(error)
    return response


@contextmanager
def steady_client(lab, responses):
    """Sends one request after another to the endpoint, through a single `port-forward`, and records the responses."""
    is_over = threading.Event()

    def keep_asking():
        while not is_over.wait(REQUEST_PAUSE_SECONDS):
            responses.append(ask(lab, address, len(responses) % 10))

    forward = lab.laptop.start("exec p2pctl jobs port-forward endpoint", stdout=subprocess.PIPE)
    try:
        address = urlsplit(forward.stdout.readline().split()[0])
        threading.Thread(target=keep_asking, daemon=True).start()
        yield
    finally:
        is_over.set()
        forward.kill()
        forward.wait()
        forward.stdout.close()


def apply(lab):
    programs = f"{packages.frameworks()}/bin"
    lab.laptop.write({f"rl/{file.name}": file.read_bytes() for file in (FLEET / "rl").glob("*.py")})
    lab.laptop.write({"jobs.yaml": (FLEET / "jobs.yaml").read_text().replace(": PROGRAMS", f": {programs}")})
    lab.laptop.run(f"(cd rl && {programs}/python make_base.py) && p2pctl jobs apply jobs.yaml")


def cut_power(fleet):
    """Cuts a host with a worker, which is the endpoint's if possible, and restarts it once the fleet has recovered."""
    lab = fleet.lab
    fleet.undisturbed_jobs, fleet.undisturbed_batches = lab.get("/jobs?limit=1000")["jobs"], fleet.origins()
    services = {kind: [job["worker"] for job in fleet.running(kind)] for kind in ("rollout", "endpoint")}
    host = max(services["rollout"], key=services["endpoint"].count)
    print(f"{host} loses power; the leader is {lab.leader().name}, and the services run on {services}")
    fleet.cut_at = time.monotonic()
    lab[host].cut_power()

    processes = WORKERS + services["rollout"].count(host)
    fleet.observe_until(lambda: len({origin["process"] for origin in fleet.origins()}) >= processes)
    fleet.observe_until(lambda: fleet.served_since(fleet.cut_at))
    lab.revive()


def roll_back(fleet):
    """Withdraws at least two models, once the workers and the endpoint use one of those."""
    fleet.target = max(fleet.histories) - 1

    def has_spread():
        later = {fleet.model(version) for version in fleet.histories if version > fleet.target}
        return len(later) >= 2 and fleet.origins()[-1]["policy"] in later and fleet.responses[-1].model in later

    fleet.observe_until(has_spread)
    result = fleet.lab.json(f"files rollback best@{fleet.target}")
    fleet.rolled_back_at = time.monotonic()
    print(f"rolled back to best@{fleet.target}: {result}")
    (models,) = (versions for versions in result["withdrawn"] if versions.startswith("best@"))
    fleet.first_model_after_rollback = int(models.rpartition("-")[2]) + 1


@pytest.fixture(scope="module")
def fleet():
    """The fleet after a power cut and a roll-back, once it has learned the task and serves a model that has."""
    with Lab(preinstalled=True) as lab:
        lab.install()
        lab.inventory["settings"] = {"populator": {"enabled": True}}
        lab.up()
        eventually(lambda: len(lab.get("/status?brief=1")["voters"]) == 3)
        apply(lab)
        fleet = Fleet(lab)
        fleet.observe_until(lambda: fleet.running("endpoint"))
        with steady_client(lab, fleet.responses):
            fleet.observe_until(lambda: len(fleet.histories) >= UNDISTURBED_MODELS and fleet.responses)
            cut_power(fleet)
            roll_back(fleet)

            fleet.observe_until(lambda: len(fleet.histories) > fleet.first_model_after_rollback)
            fleet.observe_until(lambda: fleet.newest_history()[-1]["reward"] >= LEARNED_REWARD)
            older = {fleet.model(version) for version in fleet.histories if version < max(fleet.histories)}
            fleet.observe_until(lambda: all(last.model and last.model not in older for last in fleet.responses[-10:]))
        fleet.observe_until(lambda: True)  # the endpoint may have served a model that is newer than those downloaded
        yield fleet


def test_no_job_has_a_warning_until_the_power_cut(fleet):
    assert warned(fleet.undisturbed_jobs) == {}


def test_model_learns(fleet):
    rewards = [round(training["reward"], 2) for training in fleet.newest_history()]
    right = sum(response.is_right for response in fleet.responses[-10:])
    print(f"rewards of the surviving trainings: {rewards}; the endpoint completes {right} of 10 prompts correctly")
    assert rewards[0] < 0.2 and max(rewards) >= LEARNED_REWARD
    assert right >= 5


def test_workers_stay_loaded_across_promotions(fleet):
    policies = defaultdict(set)
    for origin in fleet.undisturbed_batches:
        policies[origin["process"]].add(origin["policy"])
    assert len(policies) == WORKERS
    assert all(len(used) >= UNDISTURBED_MODELS - 1 for used in policies.values()), policies


def test_each_start_of_a_worker_has_its_own_seed(fleet):
    seeds = {origin["process"]: origin["seed"] for origin in fleet.origins()}
    assert len(set(seeds.values())) == len(seeds) > WORKERS


def test_each_version_is_one_whole_batch(fleet):
    for version, files in fleet.batches.items():
        ((path, content),) = files.items()
        groups = [json.loads(line) for line in content.splitlines()]
        assert len(groups) == LINES_PER_BATCH, f"rollouts@{version} has {len(groups)} lines in {path}"
        assert len({group["batch"] for group in groups}) == 1


def test_no_batch_is_published_twice(fleet):
    counts = Counter(origin["batch"] for origin in fleet.origins())
    print(f"{len(counts)} batches of {len({origin['process'] for origin in fleet.origins()})} processes")
    assert [batch for batch, count in counts.items() if count > 1] == []


def test_no_model_has_learned_a_batch_twice(fleet):
    for history in fleet.histories.values():
        batches = [batch["batch"] for training in history for batch in training["batches"]]
        assert len(batches) == len(set(batches))


def test_nothing_descends_from_a_withdrawn_model_after_the_rollback(fleet):
    withdrawn, surviving = fleet.withdrawn_models(), fleet.histories[fleet.target]
    assert len(withdrawn) >= 2
    for version in range(fleet.first_model_after_rollback, max(fleet.histories) + 1):
        history = fleet.histories[version]
        assert history[: len(surviving)] == surviving
        assert not withdrawn & {training["model"] for training in history}
        assert not withdrawn & {batch["policy"] for training in history for batch in training["batches"]}

    listed = fleet.lab.get("/files/rollouts?limit=1000")["versions"]
    remaining = [version["version"] for version in listed if "withdrawn_at" not in version]
    assert withdrawn & {origin["policy"] for origin in fleet.origins()}
    assert not withdrawn & {origin["policy"] for origin in fleet.origins(fleet.batches.keys() & remaining)}


def test_endpoint_serves_no_withdrawn_model_after_the_rollback(fleet):
    served = {response.model for response in fleet.served_since(fleet.rolled_back_at + WITHDRAWAL_SECONDS)}
    versions = [version for version in fleet.histories if fleet.model(version) in served]
    print(f"after the roll-back to best@{fleet.target}, the endpoint served the versions {versions}")
    assert len(versions) == len(served) > 0
    assert all(version == fleet.target or version >= fleet.first_model_after_rollback for version in versions)


def test_only_the_power_cut_can_fail_a_request(fleet):
    failed = [response for response in fleet.responses if response.error]
    print(f"{len(failed)} of {len(fleet.responses)} requests failed")
    first_after_cut = fleet.served_since(fleet.cut_at)[0].requested_at
    last_before_cut = max(response.requested_at for response in fleet.responses if response.requested_at < fleet.cut_at)
    assert [response for response in failed if not last_before_cut <= response.requested_at < first_after_cut] == []
