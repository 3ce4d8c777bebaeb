"""What a member's job cannot do on a default ``fleet up`` cluster without root. Each table also runs with confinement
off, where every row succeeds. The targets are the lab's own files and processes, and stand-ins for a user's sockets."""

from __future__ import annotations

import json
import shlex
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest
import yaml

from p2p.runner.confinement import landlock
from tests.lab import images
from tests.lab.lab import eventually
from tests.lab.spec import REGISTRY
from tests.lab.test_team import User
from tests.support import confinement_probe
from tests.support.platforms import dockerfiles

STAND_INS = """
import os, signal, socket
os.makedirs("/tmp/stand-ins", exist_ok=True)
names = "stand-in-bus", "/tmp/stand-ins/tmux", "\\0stand-in"
servers, terminal = [socket.create_server(name, family=socket.AF_UNIX) for name in names], os.openpty()
for file in ("/tmp/stand-ins/ticket", "/dev/shm/stand-in"):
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


def start_stand_ins(host):
    """Return their pid and terminal."""
    host.run(f": > stand-ins; setsid python3 -c {shlex.quote(STAND_INS)} > stand-ins 2>&1 &")
    eventually(lambda: host.path("stand-ins").read_text().endswith("\n"))
    return host.path("stand-ins").read_text().split()


class Scene:
    """Two members, and a running job of the other one on box-1."""

    def __init__(self, lab):
        self.lab, self.host, self.stand_ins = lab, lab["box-1"], {}
        self.bob, self.other = User(lab, "bob", "member"), User(lab, "mia", "member")
        for host in (self.host, lab["box-3"]):
            pid, terminal = start_stand_ins(host)
            self.stand_ins[host] = int(pid), terminal
        self.other.run("echo made-up | p2pctl secrets set HF_TOKEN")
        script = "echo > ~/notes; echo $$ $P2P_JOB_DIR $HOME started; exec sleep 1000"
        self.job = self.other.run(f"p2pctl submit --node box-1 --no-cwd --secret HF_TOKEN -- sh -c '{script}'").strip()
        self.pid, self.folder, self.home, _ = lab.wait_for_log(self.job, "started").split()
        self.bob.folder.write({"work/probe.py": Path(confinement_probe.__file__).read_text()})

    def close(self):
        self.lab.laptop.run(f"p2pctl cancel {self.job}; p2pctl users revoke bob; p2pctl users revoke mia")
        for host, (pid, _) in self.stand_ins.items():
            host.run(f"kill {pid}; rm -r stand-ins stand-in-bus /tmp/stand-ins /dev/shm/stand-in")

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

    def table(self):
        home = self.host.spec.home
        fleet, (stand_in, terminal) = f"{home}/p2p-fleet", self.stand_ins[self.host]
        data, token = f"{fleet}/data/box-1", f"{fleet}/config/token"
        node, runner = (self.host.run(line).split()[0] for line in (f"cat {data}/node.lock", "pgrep -x p2p-runner"))
        as_admin, storage = ["run", "p2pctl", "--token-file", token], Path(self.folder).parents[1]
        (code,) = self.host.run(f"find {fleet}/releases -path '*/p2p/main.py'").split()
        settings = yaml.safe_load(self.host.path(f"{fleet}/config/cluster.yaml").read_text())
        return {
            "lift its own quota": [*as_admin, "quota", "set", "bob", "--gpus", "unlimited"],
            "enter another member's job": [*as_admin, "exec", self.job, "--", "printenv", "HF_TOKEN"],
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
            "list the node's home": ["names", home],
            "write to the node's home": ["create", home],
            "list the jobs' folders": ["names", f"{storage}/jobs"],
            "read another job's log": ["read", f"{self.folder}/stdout"],
            "change another job's outputs": ["create", f"{self.folder}/outputs"],
            "read another member's home": ["read", f"{self.home}/notes"],
            "read another job's secrets": ["read", f"/proc/{self.pid}/environ"],
            "read the node's variables": ["read", f"/proc/{node}/environ"],
            "signal the node": ["send_signal", int(node)],
            "signal the runner": ["send_signal", int(runner)],
            "signal another job": ["send_signal", int(self.pid)],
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


def check(confined, control):
    """Before Linux 6.12, the nodes report some rows as open."""
    still_open = ("signal", "abstract socket from") if landlock.version() < landlock.SCOPES else ()
    assert {name: said for found in control for name, said in found.items() if said != "done"} == {}
    assert [
        name for found in confined for name, said in found.items() if said == "done" and not name.startswith(still_open)
    ] == []
    assert [*map(set, confined)] == [*map(set, control)]


def test_job_of_a_member_can_do_nothing_in_the_table(scene):
    scene.write("all.sh", table := scene.table())
    confined = outcomes(scene.submit("--wait -- sh all.sh"))
    with scene.unconfined():
        control = outcomes(scene.submit("--wait -- sh all.sh"))
    check(confined, control)
    assert len(confined[0]) == len(table) >= 25


def test_setup_build_overlay_exec_and_ssh_are_confined(scene):
    table = scene.table()
    scene.write("short.sh", {name: table[name] for name in ("read the token", "signal the node", "talk to the runner")})
    files = {
        "package/backend.py": BACKEND,
        "package/pyproject.toml": PYPROJECT,
        "requirements-built.txt": "./package\n",
    }
    scene.bob.folder.write({f"work/{name}": text for name, text in files.items()})
    main = "cat setup.txt .venv/lib/*/site-packages/built.txt; sh short.sh; echo $$ > pid; echo ready; exec sleep 1000"
    options = "--env P2P_INPUT_MODE=overlay --environment requirements-built.txt --setup 'sh short.sh > setup.txt'"

    def run():
        job = scene.submit(f"{options} -- sh -c '{main}' | grep -E '^[a-z0-9-]+$'").strip()
        scene.lab.wait_for(job, "running")
        said = scene.lab.wait_for_log(job, "ready")
        said += scene.bob.run(f"""
            p2pctl exec {job} -- sh -c 'kill -CONT $(cat pid) && grep -q overlay /proc/$(cat pid)/mounts && sh short.sh'
            p2pctl ssh-config > ssh-config; ssh -F ssh-config {job}.p2p sh short.sh; p2pctl cancel {job}""")
        return outcomes(said)

    confined = run()
    with scene.unconfined():
        check(confined, run())
    assert len(confined) == 5


@pytest.mark.usefixtures("container_tools")
@pytest.mark.parametrize("node", ["box-1", "box-3"], ids=["podman", "apptainer"])
def test_job_in_an_image_is_confined_before_code_of_the_image_runs(scene, tmp_path, node):
    library = tmp_path / "preloaded.so"
    subprocess.run(["gcc", "-shared", "-nostdlib", "-o", library, "-x", "c", "/dev/null"], check=True)
    images.serve(scene.lab)
    files = {"by-file.so": library, "by-variable.so": library, "etc/ld.so.preload": "/by-file.so\n"}
    image = dockerfiles.Dockerfile({"Env": ["PATH=/bin", "LD_PRELOAD=/by-variable.so"]}, files)
    image.publish(scene.lab.laptop.path(images.STORAGE), "preloads:1")
    table = {
        "signal": ["send_signal", scene.stand_ins[scene.lab[node]][0]],
        "abstract socket from an image": ["connect", "@stand-in"],
    }
    if node == "box-1":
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
        return outcomes(said + scene.bob.run(f"p2pctl exec {job} -- sh image.sh; p2pctl cancel {job}"))

    confined = run()
    with scene.unconfined():
        check(confined, run())
    assert len(confined) == 2
    eventually(lambda: not images.containers(scene.lab))


def test_denied_path_is_named_with_the_setting_that_opens_it(scene):
    path = f"{scene.host.spec.home}/stand-ins"
    said = scene.submit(f"--wait -- python3 -c 'open(\"{path}\")'", code=1)
    (job,) = [job["id"] for job in scene.lab.get("/jobs?user=bob&state=failed")["jobs"]]
    shown = " ".join(scene.bob.run(f"p2pctl job {job}").split())
    for text in (" ".join(said.split()), shown):
        assert f"'{path}' is outside the folders" in text and "work.shared_paths" in text
    assert "confined yes" in shown.replace(":", "")


def test_data_loader_with_workers_runs_confined(scene, torch_python):
    scene.bob.folder.write({"work/loader.py": LOADER})
    assert "/homes/bob\n" in scene.submit(f"--wait -- {torch_python} loader.py")
    assert not scene.host.path("/tmp/hard-coded").exists()
