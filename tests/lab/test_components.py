"""A member runs servers and clients from PyPI as the components of one job, and each component loses its host.

The programs are written for one machine: they use localhost and a fixed port, and have no code to wait or reconnect.
"""

from __future__ import annotations

import json
import re
import sqlite3
import time
from contextlib import closing, contextmanager
from dataclasses import dataclass

import pytest
import yaml

from tests import pins
from tests.lab import images, packages
from tests.lab.components import SOURCES, ComponentRun
from tests.lab.lab import eventually
from tests.lab.machine import Folder
from tests.lab.users import home_of_member, ran_confined

pytestmark = pytest.mark.campaign("components")

# Each server and client takes a GPU, and box-2, box-3 and hidden have one each. That decides where they run.
ON_SERVER_HOSTS = {"gpus": 1, "not-node": ["box-2", "box-3"]}
ON_CLIENT_HOSTS = {"gpus": 1, "not-node": ["box-1"], "count": 2, "needs": ["server"]}
ON_DRIVER_HOSTS = {"gpus": 0, "not-node": ["box-1", "hidden"], "needs": ["server"]}
CUTS = 3
OFFLINE = {
    "FLWR_TELEMETRY_ENABLED": "0",
    "FLWR_DISABLE_UPDATE_CHECK": "1",
    "FLWR_DISABLE_RUNTIME_DEPENDENCY_INSTALLATION": "1",
}
FLOWER_APP = """
[project]
name = "regression"
version = "1.0.0"

[tool.flwr.app]
publisher = "lab"

[tool.flwr.app.components]
serverapp = "flower_app:server"
clientapp = "flower_app:client"
"""
FLOWER_CONNECTION = """
[superlink.local-deployment]
address = "127.0.0.1:8000"
insecure = true
"""
UNDISTURBED_FLOWER = """
python flower_server.py &
until (: > /dev/tcp/127.0.0.1/8080) 2> /dev/null; do kill -0 $!; sleep 0.2; done
python flower_client.py 0 & python flower_client.py 1
wait
"""


@dataclass
class Federation:
    """A job with a ``server``, two ``clients`` and perhaps a ``driver``. `steps` are its trials or rounds."""

    run: ComponentRun
    steps: int

    def allow(self, steps):
        """The file is hidden, because `run` would take another new file in the member's home for a lost result."""
        for host in self.run.lab.machines:
            if host.is_on:
                host.run(f"cd {home_of_member(host)} 2> /dev/null || exit 0; echo {steps} > .{self.run.name}")

    def steps_of_clients(self):
        """For each client, the numbers of finished steps that its newest attempt has seen."""
        outputs = map(self.run.stdout, self.run.copies("clients"))
        return [[int(count) for count in re.findall(r"steps done: (\d+)\n", output)] for output in outputs]

    def work(self, phase):
        """Wait until both clients have worked in this phase, and a snapshot of the server has some of that work.
        Return the number of steps that it has at least."""
        share = self.steps // (CUTS + 1)
        self.run.wait_until_running()
        self.allow((phase + 1) * share)
        goal = max(1, phase * share, *(steps[-1] + 1 for steps in self.steps_of_clients() if steps))
        self.run.wait_until(lambda: all(steps and steps[-1] >= goal for steps in self.steps_of_clients()))
        now = time.time()
        self.run.wait_until(lambda: (self.run.copies("server")[0]["snapshot"] or {"at": 0})["at"] > now)
        return goal


@contextmanager
def federation(lab, name, requirements, steps, components, files):
    """The server starts on ``hidden``, the clients on ``box-2`` and ``box-3``, and a driver beside a client."""
    packages.download(*requirements)
    job = {"cpus": 1, "env": {"STEPS": str(steps), "ALLOWANCE": f".{name}", **OFFLINE}, "components": components}
    files = {**files, "requirements.txt": "\n".join(requirements), "p2p.yaml": yaml.safe_dump(job, sort_keys=False)}
    lab.laptop.run("p2pctl nodes cordon box-1")
    try:
        with closing(ComponentRun(lab, lab.member, name, files)) as run:
            run.wait_until_running()
            lab.laptop.run("p2pctl nodes uncordon box-1")
            yield Federation(run, steps)
    finally:
        lab.laptop.run("p2pctl nodes uncordon box-1")


def sources(*names, folder=""):
    return {f"{folder}{name}.py": SOURCES[f"{name}.py"] for name in names}


def lose_each_host(job, outbound_only):
    """Cut the power of the server behind NAT, of a client and the driver, and of a client behind NAT."""
    run, lab, hidden = job.run, job.run.lab, outbound_only.host
    saved = job.work(0)
    assert [copy["worker"] for copy in run.copies("server")] == [hidden.name]
    attempts = run.attempts("clients")
    cut_power(job, hidden)
    assert all(now > before for now, before in zip(run.attempts("clients"), attempts, strict=True))
    outbound_only.boot()

    job.work(1)
    assert min(steps[0] for steps in job.steps_of_clients()) >= saved, "the server has not resumed"
    server = run.attempts("server")
    cut_power(job, lab[run.copies("driver" if "driver" in run.ids else "clients")[0]["worker"]], is_alone=True)
    lab.revive()

    job.work(2)
    assert hidden.name in [copy["worker"] for copy in run.copies("clients")]
    cut_power(job, hidden, is_alone=True)

    job.allow("inf")
    run.finish()
    assert run.attempts("server") == server
    assert all(map(ran_confined, run.copies()))
    assert [copy["failed_attempts"] for copy in run.copies("clients")] == [0, 0], run.describe()


def cut_power(job, host, *, is_alone=False):
    """Wait until the host's copies run elsewhere. With `is_alone`, no other copy may have been restarted."""
    others = {copy["id"]: copy["attempt"] for copy in job.run.copies() if copy["worker"] != host.name}
    started = time.monotonic()
    host.cut_power()
    job.run.wait_until_running()
    if is_alone:
        assert {copy["id"]: copy["attempt"] for copy in job.run.copies() if copy["id"] in others} == others
    else:
        job.run.wait_until(lambda: all(copy["attempt"] > others.get(copy["id"], 0) for copy in job.run.copies()))
        job.run.wait_until_running()
    print(f"{job.run.name}: all copies run {time.monotonic() - started:.0f} s after the power cut of {host.name}")


def fetch(run, component):
    folder = Folder(run.lab.member, f"{run.name}-{component}")
    folder.run(f"p2pctl fetch {run.name}/{component} .")
    return folder


def weights(folder, rounds):
    return [float(word) for word in folder.path(f"out/round-{rounds}.txt").read_text().split()]


def undisturbed_weights(lab, rounds):
    """The same task on the laptop alone. Both of Flower's deployments compute the same numbers."""
    folder = Folder(lab.laptop, f"undisturbed-flower-{rounds}")
    folder.write({**sources("flower_server", "flower_client", "federated_task", "allowance"), "allowance": "inf"})
    variables = " ".join(f"{name}={value}" for name, value in {**OFFLINE, "STEPS": rounds}.items())
    folder.run(f"export {variables} HOME=$PWD PATH={packages.environment(*pins.FLOWER)}/bin:$PATH{UNDISTURBED_FLOWER}")
    return weights(folder, rounds)


@pytest.mark.usefixtures("hidden")
def test_optuna_study_with_a_grpc_storage_finishes(lab, outbound_only):
    trials = 240
    components = {
        "driver": {"command": "python optuna_worker.py best.json", **ON_DRIVER_HOSTS},
        "server": {"command": "python optuna_storage.py", "ports": [13000], **ON_SERVER_HOSTS},
        "clients": {"command": "python optuna_worker.py", **ON_CLIENT_HOSTS},
    }
    files = sources("optuna_storage", "optuna_worker", "allowance")
    with federation(lab, "optuna", pins.OPTUNA_OVER_GRPC, trials, components, files) as job:
        lose_each_host(job, outbound_only)
    best = json.loads(job.run.project.path("best.json").read_text())
    assert best["trials"] >= trials and best["value"] < 0.01
    with closing(sqlite3.connect(":memory:")) as study:
        study.deserialize(fetch(job.run, "server").path("study.db").read_bytes())
        assert study.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        values = [value for (value,) in study.execute("SELECT value FROM trial_values")]
    assert len(values) >= best["trials"] and best["value"] in values


@pytest.mark.usefixtures("hidden")
def test_flower_with_start_server_reaches_the_model_of_an_undisturbed_run(lab, outbound_only):
    rounds = 80
    components = {
        "server": {"command": "python flower_server.py", "ports": [8080], **ON_SERVER_HOSTS},
        "clients": {"command": "python flower_client.py {array_index}", **ON_CLIENT_HOSTS},
    }
    files = sources("flower_server", "flower_client", "federated_task", "allowance")
    with federation(lab, "flower", pins.FLOWER, rounds, components, files) as job:
        lose_each_host(job, outbound_only)
    assert weights(job.run.project, rounds) == pytest.approx(undisturbed_weights(lab, rounds), abs=1e-9)


@pytest.mark.usefixtures("hidden")
def test_flower_with_a_superlink_reaches_the_model_of_an_undisturbed_run(lab, outbound_only):
    """A round takes Flower about ten seconds, so there are few. Each halves the error, and one without a client does
    not for that client's weights."""
    rounds = 12
    supernode = "flower-supernode --insecure --superlink 127.0.0.1:8000"
    supernode += " --port 909{array_index} --node-config partition-id={array_index}"
    driver = "flwr run app local-deployment --stream"
    env = {"FLWR_HOME": "flwr-home"}  # in ~/.flwr, Flower would keep using an app that a power cut has truncated
    components = {
        "driver": {"command": driver, "env": env, **ON_DRIVER_HOSTS},
        "server": {"command": "flower-superlink --insecure", "ports": [8000], "env": env, **ON_SERVER_HOSTS},
        "clients": {"command": supernode, "env": env, **ON_CLIENT_HOSTS},
    }
    files = {"app/pyproject.toml": FLOWER_APP, "flwr-home/config.toml": FLOWER_CONNECTION}
    files |= sources("flower_app", "federated_task", "allowance", folder="app/")
    with federation(lab, "superlink", pins.FLOWER, rounds, components, files) as job:
        lose_each_host(job, outbound_only)
    assert weights(fetch(job.run, "server"), rounds) == pytest.approx(undisturbed_weights(lab, rounds), abs=0.05)


GANG_IN_IMAGE = """
image: {image}
gpus: 0
cpus: 0.1
components:
  client: {{command: sh client.sh, node: box-3, needs: [gang], follow: {{shards: gang}}}}
  gang: {{command: sh gang.sh, nodes: 2, ports: [8001]}}
"""
GANG = """
mkdir -p shards; echo "$P2P_ATTEMPT" > "shards/$RANK"
if [ "$RANK" = 0 ]; then exec httpd -f -p 127.0.0.1:8001 -h shards; fi
exec sleep 10000
"""
CLIENT_OF_GANG = """
attempt=$(wget -q -O - http://127.0.0.1:8001/0) || exit
until [ "$(cat shards/0 shards/1 2> /dev/null | xargs)" = "$attempt $attempt" ]; do sleep 0.2; done
echo "both shards of attempt $attempt"
if [ "$attempt" = 1 ]; then exec sleep 10000; fi
cat /etc/marker shards/* > result
"""


@pytest.mark.usefixtures("container_tools")
def test_client_in_an_image_restarts_with_the_gang_that_it_needs_and_follows(lab):
    """The client runs under Apptainer. After the power cut, one rank shares its host, and one runs under Podman."""
    job = GANG_IN_IMAGE.format(image=images.publish_busybox(lab))
    files = {"p2p.yaml": job, "gang.sh": GANG, "client.sh": CLIENT_OF_GANG}
    with closing(ComponentRun(lab, lab.member, "gang", files)) as run:
        run.wait_until(lambda: "both shards of attempt 1" in run.output())
        members = [member["worker"] for member in run.copies("gang")[0]["members"]]
        lab[next(name for name in reversed(members) if name != "box-3")].cut_power()
        run.finish()
    assert run.project.path("result").read_text() == "in the image\n2\n2\n"
    assert run.attempts("client") == [2] and all(map(ran_confined, run.copies()))
    eventually(lambda: not images.containers(lab))
