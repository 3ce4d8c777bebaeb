"""A confined program gets the results of an unconfined one, on generated hosts and with each way to confine it."""

from __future__ import annotations

import json
import os
import random
import shutil
import socket
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from p2p.runner.confinement import hiding, kernel, landlock
from p2p.system.job_user import JobUser
from p2p.worker.confinement import layout, paths
from p2p.worker.hooks import WorkerHooks
from p2p.worker.launch import confined_launches
from p2p.worker.launch.start_specs import StartSpecs
from p2p.worker.outputs import denials
from tests.support.platforms import kernels
from tests.support.platforms.programs import lack, needs

pytestmark = pytest.mark.system

ABIS = (1, 2, 4, sys.maxsize)
PROGRAM = """
import json, os, socket, sys, tempfile
steps, places = json.loads(sys.argv[1]), {"job": ".", "home": os.environ["HOME"], "tmp": tempfile.gettempdir()}
def write(path): open(path, "a").write("text")
def read(path): return open(path).read()
def truncate(path): os.truncate(path, 2)
def names(path): return sorted(os.listdir(path))
def connect(path): socket.socket(socket.AF_UNIX).connect(path)
def outcome(name, *paths):
    try:
        return (globals().get(name) or getattr(os, name))(*(path.format(**places) for path in paths))
    except OSError as error:
        return error.strerror
print(json.dumps([outcome(*step) for step in steps]))
"""
# It imports first, because that user may not be able to read the checkout.
AS_USER = """
import json, os, sys
from p2p.runner.confinement import kernel, restriction
policy = json.loads(sys.argv[2])
os.setgroups([1235]), os.setgid(1234), os.setuid(int(sys.argv[1]))
kernel.call("prctl", 4, 1, 0, 0, 0)  # PR_SET_DUMPABLE, as after an exec
restriction.apply(policy)
os.chdir(policy["own"][0])
os.execve("/bin/sh", ["sh", "-ec", sys.argv[3]], {"PATH": os.defpath})
"""
NAMES = ("plain", "with space", "caf\u00e9", "a,b", ".hidden", os.fsdecode(b"\xff"))


def confined(worker, *command, name="job", **fields):
    job = worker.job(name, **fields)
    job.make_folder()
    argv, env = confined_launches.beside(job, command, worker.specs.environment_of(job, "/"), job.directory)
    return subprocess.run(argv, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)


def in_user_namespace(worker, script):
    """As the job of a node that is not root, and whose user has a second group."""
    if os.getuid():
        lack("only root can change its user")
    job, user = worker.job(), JobUser.named("daemon")
    Path(job.directory).mkdir()
    os.chown(job.directory, user.uid, 1234)
    policy = worker.site.policy(job.confinement, job.directory, has_gpus=False) | {"own": [job.directory]}
    policy["private"] = {"/dev/shm": "", "/dev/pts": ""}
    command = [sys.executable, "-c", AS_USER, str(user.uid), json.dumps(policy), script]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def outcomes(worker, steps, **more):
    done = confined(worker, sys.executable, "-I", "-S", "-c", PROGRAM, json.dumps(steps), **more)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def unconfined(top, steps):
    for name in ("job", "home", "tmp"):
        (top / "reference" / name).mkdir(parents=True)
    env = {"HOME": f"{top}/reference/home", "TMPDIR": f"{top}/reference/tmp"}
    command = [sys.executable, "-I", "-S", "-c", PROGRAM, json.dumps(steps)]
    return json.loads(subprocess.check_output(command, env=env, cwd=top / "reference/job"))


def shared_folder(top, name, rng):
    """Returns the name by which the operator knows it, which may pass through links in folders that are closed."""
    named = real = top.joinpath(name, *rng.choices(NAMES[:-1], k=rng.randint(0, 2)))
    real.mkdir(parents=True)
    for number in range(rng.randint(0, 2)):
        (link := top / f"links-{name}-{number}" / "inner" / rng.choice(NAMES[:-1])).parent.mkdir(parents=True)
        link.symlink_to(rng.choice([named, os.path.relpath(named, link.parent)]))
        named = link
    return named


def program(rng, groups, count=150):
    """Steps with two paths stay within one of the `groups` of places."""
    steps = [["mkdir", f"{place}/d{inner}"] for group in groups for place in group for inner in ("", "/sub")]
    for _ in range(count):
        group = rng.choice(groups)
        path, other = (f"{rng.choice(group)}/d/{rng.choice(['', 'sub/'])}{rng.choice(NAMES)}" for _ in range(2))
        alone = [[name, path] for name in ("write", "write", "write", "read", "truncate", "unlink", "mkdir")]
        steps.append(rng.choice([*alone, ["rename", path, other], ["rename", path, other], ["link", path, other]]))
    return steps + [["names", f"{place}/d{inner}"] for group in groups for place in group for inner in ("", "/sub")]


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("abi", ABIS)
def test_generated_program_has_the_same_results(new_worker, abi, seed):
    rng, top = random.Random(seed), new_worker.top
    data, scratch = shared_folder(top, "data", rng), shared_folder(top, "scratch", rng)
    (data / "set").write_text("rows")
    worker = new_worker(abi=abi, shared_paths=[str(data), f"{scratch}:rw"])
    groups = [["{job}", "{home}", str(scratch), "{tmp}"]]
    if worker.site.host.replaces_root:
        assert any("separate file systems" in problem for problem in worker.site.problems())
        groups = [["{job}", "{tmp}"], ["{home}"], [str(scratch)]]
    elif Path("/tmp").stat().st_dev != top.stat().st_dev or "/tmp" not in worker.site.private(()):
        groups.append([groups[0].pop()])
    steps = [*program(rng, groups), ["read", f"{data}/set"], ["names", str(data)]]
    found = outcomes(worker, steps)
    shutil.rmtree(scratch / "d")
    assert [*zip(steps, found, strict=True)] == [*zip(steps, unconfined(top, steps), strict=True)]


@pytest.mark.parametrize("abi", [1, 4])
@pytest.mark.parametrize("around", ["few folders", "many folders", "a folder that cannot be listed"])
def test_socket_in_a_closed_folder_cannot_be_reached(new_worker, abi, around):
    top, user = new_worker.top, None
    (top / "team/scratch").mkdir(parents=True)
    (top / "team/scratch").chmod(0o777)
    for number in range(hiding.MOST_ENTRIES * (around == "many folders")):
        (top / "team" / str(number)).mkdir()
    if "listed" in around:
        if os.getuid():
            lack("only root can change its user")
        user = JobUser.named("nobody")
        (top / "team").chmod(0o711)
    worker = new_worker(abi=abi, user=user, shared_paths=[f"{top}/team/scratch:rw"])
    other = worker.site.of_user("bob")
    other.make_folders()
    folders = [top, top / "team", top / "team/other", top / "closed/deep", worker.data, other.home, other.temporary]
    with ExitStack() as held:
        held.callback(shutil.rmtree, other.temporary)
        for folder in map(Path, folders):
            folder.mkdir(parents=True, exist_ok=True)
            held.enter_context(socket.create_server(str(folder / "s"), family=socket.AF_UNIX))
            (folder / "s").chmod(0o777)
        steps = [["write", f"{top}/team/scratch/file"], *(["connect", f"{folder}/s"] for folder in folders)]
        assert [outcome is None for outcome in outcomes(worker, steps)] == [True] + [False] * len(folders)
        assert unconfined(top, steps) == [None] * len(steps)


@pytest.mark.parametrize("abi", [1, 4])
@pytest.mark.parametrize("script", ["cat $1/closed/file", "echo > $1/closed/new", "echo > $1/data/new"])
def test_failure_names_a_path_however_it_is_closed(new_worker, abi, script):
    top = new_worker.top
    for name in ("closed", "data"):
        (top / name).mkdir()
        (top / name / "file").touch()
    worker = new_worker(abi=abi, shared_paths=[f"{top}/data"])
    done = confined(worker, "sh", "-c", script, "sh", str(top))
    assert denials.explain(worker.job(), done.stderr).startswith(f"'{top}{script.rpartition('$1')[2]}' ")


@pytest.mark.parametrize("abi", [1, sys.maxsize])
def test_ssh_accepts_the_files_that_its_configuration_includes(new_worker, monkeypatch, abi):
    needs("ssh")
    (etc := new_worker.top / "etc").mkdir()
    (etc / "main").write_text(f"Include {etc}/*.conf\n")
    (etc / "policy.conf").write_text(f'Host *\n  include "{etc}/linked"  # as on RHEL\n')
    (etc / "linked").symlink_to("real")
    (etc / "real").write_text("Port 2222\n")
    monkeypatch.setattr(layout, "SSH_CONFIG", etc / "main")
    done = in_user_namespace(new_worker(abi=abi, shared_paths=[str(etc)]), f"ssh -G -F {etc}/main host")
    assert "port 2222" in done.stdout, done.stderr


@pytest.mark.parametrize("abi", [1, sys.maxsize])
def test_rsync_copies_the_files_of_other_users(new_worker, abi):
    needs("rsync")
    done = in_user_namespace(new_worker(abi=abi), "rsync -a /etc/group .; ! chown 0:65534 group")
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("abi", [1, 4, sys.maxsize])
def test_program_finds_its_home_its_devices_and_every_disk(new_worker, abi):
    """Container engines of other tests mount disks below the temporary folders. The job's own folders hide those."""
    script = """
import os, pwd, psutil
assert pwd.getpwuid(os.getuid()).pw_dir == os.environ["HOME"] and "null" in os.listdir("/dev")
for disk in psutil.disk_partitions():
    if not disk.mountpoint.startswith(("/tmp/", "/var/tmp/", "/dev/shm/")):
        psutil.disk_usage(disk.mountpoint)
os.mkdir("tmp")
"""
    done = confined(new_worker(abi=abi), sys.executable, "-c", script)
    assert done.returncode == 0, done.stderr


def test_node_uses_an_older_version_if_the_kernel_rejects_the_one_that_it_reports(tmp_path):
    needs("gcc")
    if landlock.version() < kernels.RHEL_9.abi:
        lack("this kernel is older than the one to imitate")
    script = "from p2p.worker.confinement import host; print(host.examine(None)[::2])"
    env = {**os.environ, "LD_PRELOAD": str(kernels.RHEL_9.library(tmp_path))}
    assert subprocess.check_output([sys.executable, "-c", script], env=env, text=True) == "(5, '')\n"


def test_job_keeps_only_the_capability_to_lock_memory(new_worker):
    own = int(Path("/proc/self/status").read_text().partition("CapEff:")[2].split()[0], 16)
    if not own & kernel.IPC_LOCK:
        lack("this process cannot lock more memory than its limit")
    done = confined(new_worker(abi=sys.maxsize), "grep", "^CapEff", "/proc/self/status")
    assert int(done.stdout.split()[1], 16) == kernel.IPC_LOCK


def test_files_of_nccl_and_of_a_jetson_are_open(monkeypatch, tmp_path):
    for name in (needed := ["nvgpu", "nvhost-ctrl", "nvmap"]) + ["nvme0"]:
        (tmp_path / name).touch()
    monkeypatch.setattr(paths, "DEV", tmp_path)
    assert sorted(Path(device).name for device in paths.devices()) == needed
    assert "/run/nvidia-topologyd" in paths.SYSTEM


def test_job_is_confined_by_the_nodes_own_code_while_the_runner_is_of_another_release(new_worker):
    worker = new_worker(abi=4)
    worker.specs = StartSpecs(worker.allocations, WorkerHooks(), "", is_runner_current=lambda: False)
    spec = worker.specs.of(worker.job(command=["test", "-e", "/run/lock"]), worker.settings.work)
    assert spec.confinement == {"abi": 4, "is_in_command": True}
    assert subprocess.run(spec.argv, env=dict(spec.env), stdin=subprocess.DEVNULL, check=False).returncode == 1
