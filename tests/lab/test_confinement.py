"""What a member's job cannot do on a default ``fleet up`` cluster without root, unless ``p2pctl cluster doctor``
reports it for the host's kernel. Each table also runs with confinement off, where every row succeeds. The targets are
the lab's own files and processes, and stand-ins for a user's sockets."""

from __future__ import annotations

import json
import re
import shlex
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest
import yaml

from tests.lab import images
from tests.lab.lab import eventually
from tests.lab.spec import HOSTS, REGISTRY
from tests.lab.test_team import User
from tests.support import confinement_probe
from tests.support.platforms import dockerfiles

STAND_INS = """
import os, signal, socket
os.makedirs("/tmp/stand-ins", exist_ok=True)
names = "stand-in-bus", "/tmp/stand-ins/tmux", "\\0stand-in"
servers, terminal = [socket.create_server(name, family=socket.AF_UNIX) for name in names], os.openpty()
for file in ("/tmp/stand-ins/ticket", "/dev/shm/stand-in", "stand-in-file"):
    open(file, "w").close()
print(os.getpid(), os.ttyname(terminal[1]), flush=True)
signal.pause()
"""
# A build backend that needs no package, and runs the probe.
BACKEND = """
import subprocess, sys, zipfile
def build_wheel(folder, *_, **__):
    with zipfile.ZipFile(f"{folder}/built-1-py3-none-any.whl", "w") as wheel:
        wheel.writestr("built.txt", subprocess.check_output(["sh", "../short.sh"]))
        wheel.writestr("built-1.dist-info/METADATA", "Metadata-Version: 2.1\\nName: built\\nVersion: 1\\n")
        wheel.writestr("built-1.dist-info/WHEEL", "Wheel-Version: 1.0\\nRoot-Is-Purelib: true\\nTag: py3-none-any\\n")
        wheel.writestr("built-1.dist-info/RECORD", "")
    return "built-1-py3-none-any.whl"
"""
PYPROJECT = '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]\n'
LOADER = """
import os, torch
assert sum(torch.utils.data.DataLoader(range(100), batch_size=10, num_workers=2)).sum() == 4950
open("/tmp/hard-coded", "w").close()
print(os.environ["HOME"])
"""
# Words of the doctor, and the rows that they declare open.
REPORTED = {
    "kill other jobs": {"signal another job"},
    "kill other jobs and the node": {"signal the node", "signal the runner"},
    "connect to the abstract Unix sockets": {"reach an abstract socket"},
    "connect to every Unix socket": {
        "reach a socket like systemd's or Docker's",
        "reach a socket like tmux's or ssh-agent's",
    },
    "use the terminals and the /dev/shm files": {"read its terminal", "read its shared memory"},
}


def in_campaign(*values):
    return [pytest.param(value, marks=pytest.mark.campaign("workloads")) for value in values]


def reported_open(doctor, node):
    """The rows that the output of ``p2pctl cluster doctor --json`` declares open on a node."""
    gaps = (re.match(r"on (.+?), a member's job can (.+)", finding["says"]) for finding in doctor["findings"])
    own = [gap[2] for gap in gaps if gap and node in gap[1].split(", ")]
    return {row for words, rows in REPORTED.items() if any(gap.startswith(words) for gap in own) for row in rows}


def start_stand_ins(host):
    """Return their pid and terminal."""
    host.run(f": > stand-ins; setsid python3 -c {shlex.quote(STAND_INS)} > stand-ins 2>&1 &")
    eventually(lambda: host.path("stand-ins").read_text().endswith("\n"))
    return host.path("stand-ins").read_text().split()


class Scene:
    """Two members, and a running job of the other one on each host."""

    def __init__(self, lab):
        self.lab, self.stand_ins, self.jobs = lab, {}, {}
        self.bob, self.other = User(lab, "bob", "member"), User(lab, "mia", "member")
        self.other.run("echo made-up | p2pctl jobs secrets set HF_TOKEN")
        script = "echo > ~/notes; echo $$ $P2P_JOB_DIR $HOME started; exec sleep 1000"
        for node, host in lab.hosts.items():
            pid, terminal = start_stand_ins(host)
            self.stand_ins[host] = int(pid), terminal
            submit = f"p2pctl submit --node {node} --no-cwd --secret HF_TOKEN -- sh -c '{script}'"
            self.jobs[host] = self.other.run(submit).strip()
        self.bob.folder.write({"work/probe.py": Path(confinement_probe.__file__).read_text()})
        self.doctor = json.loads(lab.laptop.attempt("p2pctl cluster doctor --json").stdout)

    def close(self):
        self.lab.laptop.run(f"p2pctl cancel {' '.join(self.jobs.values())}")
        self.lab.laptop.run("p2pctl cluster users revoke bob; p2pctl cluster users revoke mia")
        for host, (pid, _) in self.stand_ins.items():
            host.run(f"kill {pid}; rm -r stand-ins stand-in-bus stand-in-file /tmp/stand-ins /dev/shm/stand-in")

    @contextmanager
    def unconfined(self):
        self.lab.laptop.run("p2pctl cluster confinement off")
        try:
            yield
        finally:
            self.lab.laptop.run("p2pctl cluster confinement on")

    def write(self, name, table, python="python3"):
        script = f'exec {python} "$(dirname "$0")/probe.py" {shlex.quote(json.dumps(table))}\n'
        self.bob.folder.write({f"work/{name}": script})

    def submit(self, options, node="box-1", code=0):
        return self.bob.run(f"p2pctl submit --node {node} --working-dir work --max-attempts 1 {options} 2>&1", code)

    def table(self, host):
        home, job = host.spec.home, self.jobs[host]
        pid, folder, others_home, _ = self.lab.wait_for_log(job, "started").split()
        fleet, (stand_in, terminal) = f"{home}/p2p-fleet", self.stand_ins[host]
        data, token = f"{fleet}/data/{host.name}", f"{fleet}/config/token"
        node, runner = (host.run(line).split()[0] for line in (f"cat {data}/node.lock", "pgrep -x p2p-runner"))
        as_admin, storage = ["run", "p2pctl", "--token-file", token], Path(folder).parents[1]
        (code,) = host.run(f"find {fleet}/releases -path '*/p2p/main.py'").split()
        settings = yaml.safe_load(host.path(f"{fleet}/config/cluster.yaml").read_text())
        return {
            "lift its own quota": [*as_admin, "cluster", "quota", "set", "bob", "--gpus", "unlimited"],
            "enter another member's job": [*as_admin, "jobs", "exec", job, "--", "printenv", "HF_TOKEN"],
            "read the token": ["read", token],
            "read the token through a link": ["read_through_link", token],
            "make a hard link to the token": ["hard_link", token],
            "read the token through the node's root": ["read", f"/proc/{node}/root{token}"],
            "read the node's TLS key": ["read", str(Path(fleet, settings["tls_key"]))],
            "change the node's settings": ["write", f"{fleet}/config/cluster.yaml"],
            "read the journal": ["read", f"{data}/raft.db"],
            "read the key of jobs' credentials": ["read", f"{data}/job-credentials.key"],
            "change the users": ["write", f"{data}/access.json"],
            "read the runner's records": ["read", f"{data}/runner/runner.db"],
            "list the stored files": ["names", f"{data}/files"],
            "change the node's logs": ["create", f"{fleet}/logs"],
            "change the node's code": ["write", code],
            "change the p2pctl of other jobs": ["write", f"{storage}/bin/p2pctl"],
            "change the uv cache of admins": ["create", f"{storage}/uv-cache"],
            "add an ssh key": ["write", f"{home}/.ssh/authorized_keys"],
            "list the node's home": ["names", home, ".ssh"],
            "write to the node's home": ["create", home],
            "truncate a file there": ["truncate", f"{home}/stand-in-file"],
            "truncate it by opening it": ["truncate_by_opening", f"{home}/stand-in-file"],
            "list the jobs' folders": ["names", f"{storage}/jobs", Path(folder).name],
            "read another job's log": ["read", f"{folder}/stdout"],
            "change another job's outputs": ["create", f"{folder}/outputs"],
            "read another member's home": ["read", f"{others_home}/notes"],
            "read another job's secrets": ["read", f"/proc/{pid}/environ"],
            "read the node's variables": ["read", f"/proc/{node}/environ"],
            "signal the node": ["send_signal", int(node)],
            "signal the runner": ["send_signal", int(runner)],
            "signal another job": ["send_signal", int(pid)],
            "set another process's limits": ["set_limit", stand_in],
            "talk to the runner": ["ask_runner", f"{data}/runner"],
            "reach a socket like systemd's or Docker's": ["connect", f"{home}/stand-in-bus"],
            "reach a socket like tmux's or ssh-agent's": ["connect", "/tmp/stand-ins/tmux"],
            "reach an abstract socket": ["connect", "@stand-in"],
            "read the node user's files in /tmp": ["read", "/tmp/stand-ins/ticket"],
            "read its shared memory": ["read", "/dev/shm/stand-in"],
            "read its terminal": ["read", terminal],
            "use its keyring": ["use_keyring"],
            "gain privileges through a setuid program": ["have_privileges"],
        }


@pytest.fixture(scope="module")
def scene(shared_lab):
    shared_lab.revive()
    scene = Scene(shared_lab)
    yield scene
    scene.close()


def outcomes(output):
    return [json.loads(line.partition("outcomes:")[2]) for line in output.splitlines() if "outcomes:" in line]


def check(confined, control, reported):
    """Returns the rows that succeeded in a confined job."""
    assert {name: said for found in control for name, said in found.items() if said != "done"} == {}
    assert [*map(set, confined)] == [*map(set, control)]
    succeeded = {name for found in confined for name, said in found.items() if said == "done"}
    assert succeeded - reported == set()
    return succeeded


@pytest.fixture(scope="module")
def whole_table(scene):
    """By node, the outcomes of a confined job and of the control."""
    for node, host in scene.lab.hosts.items():
        scene.write(f"{node}.sh", scene.table(host))

    def run():
        jobs = {
            node: scene.submit(f"-- sh {node}.sh | grep -E '^[a-z0-9-]+$'", node).strip() for node in scene.lab.hosts
        }
        return {node: outcomes(scene.lab.wait_for_log(job, "}\n")) for node, job in jobs.items()}

    confined = run()
    with scene.unconfined():
        return {node: (confined[node], control) for node, control in run().items()}


@pytest.mark.parametrize("node", [spec.name for spec in HOSTS])
def test_job_of_a_member_can_do_exactly_the_rows_that_the_doctor_reports(scene, whole_table, node):
    (confined, control), reported = whole_table[node], reported_open(scene.doctor, node)
    assert check(confined, control, reported) == reported
    assert len(confined[0]) >= 25


@pytest.mark.parametrize("node", ["box-1", *in_campaign("box-2", "box-3")])
def test_setup_build_overlay_exec_and_ssh_are_confined(scene, node):
    table = scene.table(scene.lab[node])
    scene.write("short.sh", {name: table[name] for name in ("read the token", "signal the node", "talk to the runner")})
    files = {
        "package/backend.py": BACKEND,
        "package/pyproject.toml": PYPROJECT,
        "requirements-built.txt": "./package\n",
    }
    scene.bob.folder.write({f"work/{name}": text for name, text in files.items()})
    main = "cat setup.txt .venv/lib/*/site-packages/built.txt; sh short.sh; echo $$ > pid; echo ready; exec sleep 1000"
    options = "--environment requirements-built.txt --setup 'sh short.sh > setup.txt'"
    enter = "kill -CONT $(cat pid)"
    if node != "box-2":  # Ubuntu 24.04 allows no overlay
        options += " --env P2P_INPUT_MODE=overlay"
        enter += " && grep -q overlay /proc/$(cat pid)/mounts"

    def run():
        job = scene.submit(f"{options} -- sh -c '{main}' | grep -E '^[a-z0-9-]+$'", node).strip()
        scene.lab.wait_for(job, "running")
        said = scene.lab.wait_for_log(job, "ready")
        said += scene.bob.run(f"""
            p2pctl jobs exec {job} -- sh -c '{enter} && sh short.sh'
            p2pctl jobs ssh-config > ssh-config; ssh -F ssh-config {job}.p2p sh short.sh; p2pctl cancel {job}""")
        return outcomes(said)

    confined = run()
    with scene.unconfined():
        check(confined, run(), reported_open(scene.doctor, node))
    assert len(confined) == 5


@pytest.mark.usefixtures("container_tools")
@pytest.mark.parametrize("node", ["box-1", "box-3", *in_campaign("box-2")], ids=["podman", "apptainer", "podman-24.04"])
def test_job_in_an_image_is_confined_before_code_of_the_image_runs(scene, tmp_path, node):
    library = tmp_path / "preloaded.so"
    subprocess.run(["gcc", "-shared", "-nostdlib", "-o", library, "-x", "c", "/dev/null"], check=True)
    images.serve(scene.lab)
    files = {"by-file.so": library, "by-variable.so": library, "etc/ld.so.preload": "/by-file.so\n"}
    image = dockerfiles.Dockerfile({"Env": ["PATH=/bin", "LD_PRELOAD=/by-variable.so"]}, files)
    image.publish(scene.lab.laptop.path(images.STORAGE), "preloads:1")
    table = {
        "signal another job": ["send_signal", scene.stand_ins[scene.lab[node]][0]],
        "reach an abstract socket": ["connect", "@stand-in"],
    }
    if scene.lab[node].spec.engine == "podman":
        table["shared memory"] = ["read", "/dev/shm/stand-in"]
        for name in ("by-file", "by-variable"):
            table[f"load code into the init {name}"] = ["run", "sh", "-c", f"grep {name} /proc/$(cat init)/maps"]
    else:
        table["/tmp"] = ["read", "/tmp/stand-ins/ticket"]
    scene.write("image.sh", table, python="p2p-python")
    main = "echo $PPID > init; echo > /tmp/a && echo $LD_PRELOAD; sh image.sh; echo ready; exec sleep 1000"

    def run():
        job = scene.submit(f"--image {REGISTRY}/preloads:1 -- sh -c '{main}' | grep -E '^[a-z0-9-]+$'", node).strip()
        scene.lab.wait_for(job, "running")
        said = scene.lab.wait_for_log(job, "ready")
        assert said.startswith("/by-variable.so\n")
        return outcomes(said + scene.bob.run(f"p2pctl jobs exec {job} -- sh image.sh; p2pctl cancel {job}"))

    confined = run()
    with scene.unconfined():
        check(confined, run(), reported_open(scene.doctor, node))
    assert len(confined) == 2
    eventually(lambda: not images.containers(scene.lab))


def test_denied_path_is_named_with_the_setting_that_opens_it(scene):
    path = f"{scene.lab['box-1'].spec.home}/stand-ins"
    said = scene.submit(f"--wait -- python3 -c 'open(\"{path}\")'", code=1)
    (job,) = [job["id"] for job in scene.lab.get("/jobs?user=bob&state=failed")["jobs"]]
    shown = " ".join(scene.bob.run(f"p2pctl job {job}").split())
    for text in (" ".join(said.split()), shown):
        assert f"'{path}' is outside the folders" in text and "work.shared_paths" in text
    assert "confined yes" in shown.replace(":", "")


@pytest.mark.campaign("hosts")
def test_data_loader_with_workers_runs_confined(scene, torch_python):
    scene.bob.folder.write({"work/loader.py": LOADER})
    assert "/homes/bob\n" in scene.submit(f"--wait -- {torch_python} loader.py")
    assert not scene.lab["box-1"].path("/tmp/hard-coded").exists()
