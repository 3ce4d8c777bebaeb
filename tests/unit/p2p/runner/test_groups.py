"""Memory cgroups: where the runner may create them, and enforcement of limits by the kernel."""

from __future__ import annotations

import contextlib
import os
import re
import secrets
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from p2p.runner.linux import groups
from p2p.runner.linux.groups import Group, Groups, UnusableCgroups
from p2p.runner.linux.kernel_log import KernelLog
from tests.support.nodes import ROOT
from tests.support.patience import HUNG

HOG = "x = bytearray(int(__import__('sys').argv[1]) << 20); print('full', flush=True); __import__('time').sleep(1000)"


def usable() -> str:
    """Returns the reason why cgroups cannot enforce limits here, or "" if they can."""
    try:
        Groups.find(Path("/p2p-test"), print).close()
    except UnusableCgroups as reason:
        return str(reason)
    return ""


WHY_NOT = usable()
needs_groups = pytest.mark.skipif(bool(WHY_NOT), reason=f"no memory cgroups here: {WHY_NOT}")


# -- choosing the parent cgroup ----------------------------------------------------------------------------------------


@pytest.fixture(autouse=True)
def without_systemd(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(groups, "SYSTEMD", tmp_path / "no systemd")


def tree(root: Path, unit: str = "b", **files: str) -> Path:
    """Creates plain directories that mimic the cgroup ``a/b`` and its ancestors."""
    own = root / "a" / unit
    own.mkdir(parents=True)
    for path in (root, root / "a", own):
        (path / "cgroup.controllers").write_text("cpu memory pids\n")
        if path != root:
            (path / "cgroup.type").write_text("domain\n")
            (path / "memory.max").write_text("max\n")
            (path / "cpu.max").write_text("max 100000\n")
    for name, text in files.items():
        (root / name.replace("__", "/").replace("_", ".")).write_text(text)
    return own


def test_the_nearest_delegated_cgroup_is_used(tmp_path, monkeypatch):
    own = tree(tmp_path)
    monkeypatch.setattr(groups, "_is_delegated", lambda path: path in (tmp_path, tmp_path / "a"))
    assert groups._parent(tmp_path, own) == tmp_path / "a"


@pytest.mark.parametrize("unit", ["node.service", "app.slice", "run-r1.scope"])
def test_cgroup_delegated_to_a_unit_manager_is_not_used(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, unit: str
) -> None:
    """For example, ``user@1000.service`` belongs to ``systemd --user``. Jobs would escape the limits of its units."""
    own = tree(tmp_path, unit)
    monkeypatch.setattr(groups, "_is_delegated", lambda path: path == tmp_path / "a")
    monkeypatch.setattr(groups.os, "geteuid", lambda: 1000)
    with pytest.raises(UnusableCgroups, match="not delegated"):
        groups._parent(tmp_path, own)
    monkeypatch.setattr(groups, "_is_delegated", lambda path: path in (tmp_path / "a", own))
    (own / "node").mkdir()
    (own / "node/cgroup.controllers").write_text("memory\n")
    assert groups._parent(tmp_path, own / "node") == own, "the leaf that a unit's processes are moved to"


def test_a_job_that_runs_a_node_does_not_escape_its_own_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    own = tree(tmp_path, a__b__memory_max="1000000\n")
    monkeypatch.setattr(groups, "_is_delegated", lambda path: path == tmp_path / "a")
    with pytest.raises(UnusableCgroups, match=r"would escape .*/a/b/memory\.max"):
        groups._parent(tmp_path, own)


def test_root_cgroup_is_not_used_under_systemd(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    own = tree(tmp_path)
    monkeypatch.setattr(groups.os, "geteuid", lambda: 0)
    assert groups._parent(tmp_path, own) == tmp_path
    monkeypatch.setattr(groups, "SYSTEMD", tmp_path)
    with pytest.raises(UnusableCgroups, match="Delegate=yes"):
        groups._parent(tmp_path, own)


def test_delegation_is_detected_by_its_xattr(tmp_path):
    try:
        os.setxattr(tmp_path, "user.delegate", b"1")
    except OSError:
        pytest.skip("this file system has no extended attributes")
    assert groups._is_delegated(tmp_path)
    os.setxattr(tmp_path, "user.delegate", b"0")
    assert not groups._is_delegated(tmp_path)


@pytest.mark.parametrize(
    ("user", "files", "says"),
    [
        (0, {}, ""),
        (1000, {}, "not delegated to this user"),
        (0, {"a__memory_max": "1000000\n"}, "would escape .*/a/memory.max"),
        (0, {"a__b__cpu_max": "50000 100000\n"}, "would escape .*/a/b/cpu.max"),
        (0, {"cgroup_type": "domain\n"}, "not delegated to it"),
        (0, {"cgroup_controllers": "hugetlb\n", "a__b__cgroup_controllers": "hugetlb\n"}, "no memory controller"),
    ],
    ids=["root", "user", "memory-limit-above", "cpu-limit-here", "root-of-a-container", "memory-in-v1"],
)
def test_cgroup_is_not_used_if_jobs_would_escape_or_it_is_not_delegated(tmp_path, monkeypatch, user, files, says):
    own = tree(tmp_path, **files)
    monkeypatch.setattr(groups.os, "geteuid", lambda: user)
    if not says:
        assert groups._parent(tmp_path, own) == tmp_path
        return
    with pytest.raises(UnusableCgroups, match=says):
        groups._parent(tmp_path, own)


def test_memory_events_distinguish_the_own_limit_from_other_kills(tmp_path):
    for text, kills in (
        ("low 0\nhigh 0\nmax 9\noom 0\noom_kill 0\n", (0, False)),
        ("max 40\noom 1\noom_kill 3\noom_group_kill 1\n", (3, True)),
        ("max 0\noom 0\noom_kill 1\n", (1, False)),
    ):
        (tmp_path / "memory.events").write_text(text)
        assert Group(tmp_path).kills() == kills
    assert Group(tmp_path / "gone").kills() == (0, False)


async def test_enforcement_mode_is_logged_once(running):
    for index in range(3):
        await running.run(f"job{index}", "true", memory_limit_mb=100)
    lines = [line for line in (running.directory / "runner.log").read_text().splitlines() if "memory limits" in line]
    assert len(lines) == 1
    assert (f"enforced by polling, not by cgroups: {WHY_NOT}" if WHY_NOT else "enforced by cgroups below") in lines[0]


# -- any writable cgroup -----------------------------------------------------------------------------------------------


@pytest.fixture
def bare() -> Iterator[Path]:
    """A cgroup v2 without limits."""
    try:
        mount, _ = groups._where()
        path = mount / f"p2p-test-{secrets.token_hex(4)}"
        path.mkdir()
    except (UnusableCgroups, OSError) as error:
        pytest.skip(f"no cgroup can be made: {error}")
    yield path
    with contextlib.suppress(OSError):
        Path(path / "cgroup.kill").write_text("1")
    for _ in range(100):
        with contextlib.suppress(OSError):
            path.rmdir()
            break
        time.sleep(0.02)


def test_process_is_moved_with_all_its_descendants(bare):
    script = "sh -c 'sleep 1000 & sleep 1000' & setsid sleep 1000 & echo ready; wait"
    with subprocess.Popen(["sh", "-c", script], stdout=subprocess.PIPE) as process:
        assert process.stdout.readline() == b"ready\n"
        time.sleep(0.2)  # let the shells fork
        group = Group(bare)
        assert not group.holds
        group.enter(process.pid)
        assert group.holds
        assert len((bare / "cgroup.procs").read_text().split()) == 5
        assert not group.remove(), "the group still has processes"
        group.kill()
        assert process.wait(HUNG) == -9
    for _ in range(200):
        if group.remove():
            break
        time.sleep(0.02)
    assert not bare.exists()


def test_moving_an_exited_process_is_a_no_op(bare):
    with subprocess.Popen(["true"]) as process:
        pass
    Group(bare).enter(process.pid)


# -- enforcement by the kernel -----------------------------------------------------------------------------------------


def base_of(running) -> Path:
    (found,) = re.findall(r"enforced by cgroups below (\S+)", (running.directory / "runner.log").read_text())
    return Path(found)


@needs_groups
async def test_kernel_kill_over_the_limit_is_reported_as_memory_limit(running):
    report = await running.run("job", sys.executable, "-c", HOG, "300", memory_limit_mb=100)
    assert (report.reason, report.signal) == ("memory_limit", 9)
    assert report.error == "killed: used more than its memory limit of 100 MB"
    assert list(base_of(running).glob("job-*")) == []


@needs_groups
async def test_kernel_kills_all_processes_of_a_job_together(running, new_signal):
    """This includes processes that left the session, and the leader, although it uses little memory."""
    ready = new_signal()
    inner = running.root / "inner.py"
    inner.write_text(HOG)
    script = f"setsid sleep 1000 & echo x > {ready.path}; {sys.executable} {inner} 300; echo went on; sleep 1000"
    spec = await running.start("job", script, memory_limit_mb=100)
    await ready.line()
    report = await running.exited("job")
    assert (report.reason, report.signal) == ("memory_limit", 9)
    assert running.stream(spec) == b""


@needs_groups
async def test_page_cache_does_not_push_a_job_over_its_limit(running):
    """The kernel reclaims cached pages before it kills a process."""
    kind = subprocess.run(["stat", "-f", "-c", "%T", running.root], capture_output=True, text=True, check=True).stdout
    if kind.strip() in ("tmpfs", "ramfs"):
        pytest.skip("files here are memory, not cached")
    script = "head -c 300000000 /dev/zero > data; cat data > /dev/null; cat data data | wc -c; rm data"
    spec = await running.start("job", script, memory_limit_mb=60)
    assert (await running.exited("job")).exit_code == 0
    assert running.stream(spec) == b"600000000\n"


@needs_groups
async def test_files_in_shared_memory_count(running):
    name = f"/dev/shm/p2p-test-{secrets.token_hex(4)}"
    try:
        report = await running.run("job", f"head -c 300000000 /dev/zero > {name}; sleep 1000", memory_limit_mb=100)
    finally:
        Path(name).unlink(missing_ok=True)
    assert report.reason == "memory_limit"


@needs_groups
def test_a_delegated_unit_is_emptied_into_a_leaf_and_used():
    """This is the layout under systemd with Delegate=yes. A cgroup that enables controllers must have no processes."""
    mount, _ = groups._where()
    unit = mount / f"p2p-test-{secrets.token_hex(4)}"
    unit.mkdir()
    os.setxattr(unit, "trusted.delegate", b"1")
    script = (
        "import sys; from pathlib import Path; from p2p.runner.linux.groups import Groups\n"
        "found = Groups.find(Path('/of/a/runner'), print); print(found.base)\n"
        "print(open('/proc/self/cgroup').read().strip().rpartition('::')[2])\n"
        "group = found.make('j', 1, 100); print(group.kills()); print(group.remove()); found.close()\n"
    )
    try:
        enter = f'echo $$ > {unit}/cgroup.procs; sleep 100 > /dev/null 2>&1 & exec {sys.executable} -c "$0"'
        done = subprocess.run(["sh", "-c", enter, script], capture_output=True, text=True, timeout=60, cwd=ROOT)
        assert done.returncode == 0, done.stderr
        base, own, kills, removed = done.stdout.splitlines()
        assert (Path(base).parent, own) == (unit, f"/{unit.name}/node")
        assert (kills, removed) == ("Kills(killed=0, own=False)", "True")
        assert not Path(base).exists()
        assert len((unit / "node/cgroup.procs").read_text().split()) == 1, "the unit's other process is moved too"
    finally:
        (unit / "cgroup.kill").write_text("1")
        for path in (unit / "node", unit):
            for _ in range(200):
                with contextlib.suppress(OSError):
                    path.rmdir()
                    break
                time.sleep(0.02)
    assert not unit.exists()


@needs_groups
async def test_hundred_jobs_leave_no_group_behind(running):
    for index in range(100):
        await running.start(f"job/{index}" if index % 2 else f"job{index}", "true", memory_limit_mb=100)
    for index in range(100):
        assert (await running.exited(f"job/{index}" if index % 2 else f"job{index}")).exit_code == 0
    base = base_of(running)
    for _ in range(300):
        if not list(base.glob("job-*")):
            break
        time.sleep(0.02)
    assert list(base.glob("job-*")) == []
    pid = running.client.runner_pid
    await running.client.shutdown()
    await running.gone(pid)
    assert not base.exists()


@needs_groups
async def test_next_runner_removes_the_groups_of_a_killed_runner(running, new_signal):
    ready = new_signal()
    await running.start("job", f"echo x > {ready.path}; sleep 1000", memory_limit_mb=100)
    await ready.line()
    base = base_of(running)
    await running.run("barrier", "true")
    await running.kill_runner()
    assert len(list(base.glob("job-*"))) == 1
    await running.connect()
    await running.exited("job")
    await running.run("next", "true", memory_limit_mb=100)
    for _ in range(300):
        if not list(base.glob("job-*")):
            break
        time.sleep(0.02)
    assert list(base.glob("job-*")) == []


@needs_groups
async def test_cancelled_job_is_reported_as_cancelled(running, new_signal):
    ready = new_signal()
    await running.start("job", f"trap '' TERM; echo x > {ready.path}; while :; do sleep 1; done", memory_limit_mb=100)
    await ready.line()
    await running.client.stop("job", 1, reason="cancelled", grace_seconds=0.2)
    assert (await running.exited("job")).reason == "cancelled"


# -- kills by other limits ---------------------------------------------------------------------------------------------


@pytest.fixture
def small_cgroup() -> Iterator[Path]:
    """A 60 MB cgroup (v1 or v2) that the runner does not manage."""
    name = f"p2p-test-{secrets.token_hex(4)}"
    for path, limit in (
        (Path("/sys/fs/cgroup/memory") / name, "memory.limit_in_bytes"),
        (Path("/sys/fs/cgroup") / name, "memory.max"),
    ):
        with contextlib.suppress(OSError):
            path.mkdir()
            try:
                (path / limit).write_text(str(60 << 20))
            except OSError:
                path.rmdir()
                continue
            yield path
            for _ in range(100):
                with contextlib.suppress(OSError):
                    path.rmdir()
                    return
                time.sleep(0.02)
            return
    pytest.skip("no cgroup with a memory limit can be made here")


async def test_oom_kill_in_the_kernel_log_is_reported(running, small_cgroup):
    if KernelLog.open() is None:
        pytest.skip("the kernel's log cannot be read here, or names other pids")
    script = f'echo $$ > {small_cgroup}/cgroup.procs; exec {sys.executable} -c "{HOG}" 300'
    report = await running.run("job", script)
    assert (report.reason, report.signal) == ("out_of_memory", 9)
    assert report.error == (
        "killed by SIGKILL (the kernel's OOM killer killed it: its memory cgroup was full)"
    )  # fmt: skip
    # A manual SIGKILL must not be attributed to the earlier OOM kill.
    assert (await running.run("other", "kill -9 $$")).error == "killed by SIGKILL"
