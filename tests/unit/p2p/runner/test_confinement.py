"""A real runner confines jobs, as each version of Landlock allows. tests/lab/test_confinement.py has a whole node."""

from __future__ import annotations

import asyncio
import json
import os
import secrets
import socket
import subprocess
import sys
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from p2p.runner.confinement import door
from p2p.runner.confinement.link import DoorLink
from p2p.worker.confinement import gaps, host, layout, paths
from tests.support import confinement_probe
from tests.support.patience import HUNG
from tests.support.platforms.programs import lack

NEWEST = 1_000
PROBE = Path(confinement_probe.__file__).read_text()
SOFTWARE = ["/usr", "/etc", "/proc", os.path.realpath(sys.base_prefix), os.path.realpath(sys.prefix)]


def policy_of(spec, abi=NEWEST, **changes):
    found = host.examine(None, most_abi=abi)
    if found.problem or not found.has_mounts:
        lack(found.problem or "this machine allows no mounts")
    places = {"private": {"/dev/shm": "", "/dev/pts": ""}, "devices": [*paths.devices(), "/proc"]}
    places |= {"links": layout.links([sys.executable], [*SOFTWARE, "/dev/null"])}
    places |= {"kept": [], "spared": ["/dev"]} if found.covers_sockets else {}
    return found.policy(None) | {"read": SOFTWARE, "own": [spec.directory]} | places | changes


async def outcomes(node, job, table, abi, **changes):
    """Without `abi`, the job is not confined."""
    spec = node.spec(job, sys.executable, "-I", "-S", "-c", PROBE, json.dumps(table))
    spec.env["TMPDIR"] = "/dev/shm"  # the paths of tests are too long for sockets
    await node.client.start([spec._replace(confinement=abi and policy_of(spec, abi, **changes))])
    report = await node.exited(job)
    assert report.exit_code == 0, report.error
    return json.loads(node.stream(spec).partition(b"outcomes:")[2])


@pytest.fixture
def forbidden(running, tmp_path):
    """The table, with stand-ins for what a node's user has."""
    with ExitStack() as held:
        token, empty, bus, name = tmp_path / "token", tmp_path / "empty", tmp_path / "bus", secrets.token_hex(8)
        token.write_text("made-up")
        empty.touch()
        held.callback(os.close, folder := os.open(tmp_path, os.O_PATH))
        for address in (f"/proc/self/fd/{folder}/bus", f"\0{name}"):
            held.enter_context(socket.create_server(address, family=socket.AF_UNIX))
        # Like another job, it has no capability, which alone would keep a job from reading it.
        plain = ["setpriv", "--inh-caps=-all", "--bounding-set=-all"] * (not os.getuid())
        cat = held.enter_context(subprocess.Popen([*plain, "cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        os.write(cat.stdin.fileno(), b"\n")
        cat.stdout.readline()
        other = cat.pid
        terminal = [held.enter_context(os.fdopen(end, "rb")) for end in os.openpty()][1]
        shared = Path(f"/dev/shm/{name}")
        shared.touch()
        held.callback(shared.unlink)
        yield {
            "read": ["read", str(token)],
            "write": ["write", str(token)],
            "list": ["names", str(tmp_path), "token"],
            "create": ["create", str(tmp_path)],
            "symbolic link": ["read_through_link", str(token)],
            "hard link": ["hard_link", str(token)],
            "move": ["move", str(token)],
            "truncate": ["truncate", str(empty)],
            "truncate by opening": ["truncate_by_opening", str(empty)],
            "socket": ["connect", "../../../bus"],
            "socket through a link": ["connect_through_link", str(bus)],
            "abstract socket": ["connect", f"@{name}"],
            "runner's socket": ["ask_runner", str(running.directory)],
            "runner's memory": ["read", f"/proc/{running.client.runner_pid}/mem"],
            "variables": ["read", f"/proc/{other}/environ"],
            "signal": ["send_signal", other],
            "limit": ["set_limit", other],
            "keyring": ["use_keyring"],
            "privileges": ["have_privileges"],
            "terminal": ["write", os.ttyname(terminal.fileno())],
            "shared memory": ["read", str(shared)],
        }


async def test_each_version_closes_all_that_it_does_not_report_as_open(running, forbidden):
    assert set((await outcomes(running, "control", forbidden, None)).values()) == {"done"}
    for abi in (1, 2, 4, 6, NEWEST):
        found = await outcomes(running, f"abi-{abi}", forbidden, abi)
        said = " ".join(gaps.of(host.examine(None, most_abi=abi), None))
        reported = ["abstract socket"] * ("abstract" in said) + ["signal"] * ("kill" in said)
        assert [name for name in found if found[name] == "done"] == reported, abi


async def test_runner_rejects_a_confined_peer_that_reaches_its_socket(running, forbidden):
    found = await outcomes(running, "old", forbidden, 4, private={}, write=["/dev/shm"])
    assert found["socket"] == "done" != found["runner's socket"]


@pytest.mark.parametrize("abi", [1, 4, NEWEST])
async def test_job_keeps_what_training_needs(running, tmp_path, abi):
    (shared := tmp_path / "shared").mkdir()
    table = {name: [name] for name in ("share_between_processes", "use_own_sockets", "use_terminal", "name_thread")}
    table |= {name: [name, 1_000] for name in ("connect_under_timer", "rename_under_timer")}
    table |= {"move": ["move_between", ".", str(shared) if abi > 2 else "."], "log": ["write", "/dev/stderr"]}
    assert await outcomes(running, "job", table, abi, write=[str(shared)]) == dict.fromkeys(table, "done")


async def test_job_that_cannot_be_confined_does_not_start(running, tmp_path):
    spec = running.spec("job", f"touch {tmp_path}/started")
    await running.client.start([spec._replace(confinement=policy_of(spec, private={"/absent": ""}))])
    report = await running.exited("job")
    assert (report.reason, report.error.partition(":")[0]) == ("spawn_failed", "cannot confine the job")
    assert not (tmp_path / "started").exists()


async def test_confined_job_gets_only_its_variables_streams_and_default_signals(running):
    script = "cat /proc/$$/environ /proc/$$/task/$$/children; ls /proc/$$/fd; exec grep ^Sig[BI] /proc/self/status"
    plain, confined = running.spec("plain", script), running.spec("confined", script)
    confined = confined._replace(env=plain.env, confinement=policy_of(confined))
    await running.client.start([plain, confined])
    for spec in (plain, confined):
        assert (await running.exited(spec.job)).error is None
    assert _without_pids(running.stream(confined)) == _without_pids(running.stream(plain))


def _without_pids(output):
    variables, _, rest = output.rpartition(b"\0")
    children, _, rest = rest.rpartition(b" ")
    return variables, len(children.split()), rest[:-10], rest[-8:]  # glibc's spawn ignores its own signals, 32 and 33


async def test_entered_process_is_in_the_domain_of_its_job_and_ends_with_it(running, tmp_path):
    spec = running.spec("job", "sleep", "1000")
    await running.client.start([spec._replace(confinement=policy_of(spec))])
    pid, name = (await running.reported("job", "running")).pid, secrets.token_hex(8)
    table = {"job": ["read", f"/proc/{pid}/environ"], "signal": ["send_signal", pid], "node": ["names", str(tmp_path)]}
    program = f"import os; os.dup2(0, 1)\n{PROBE}\nprint(os.getpid(), flush=True); signal.pause()"
    with socket.create_server(f"\0{name}", family=socket.AF_UNIX) as listener:
        assert await running.client.enter(spec.key, [sys.executable, "-c", program, json.dumps(table), name]) == ""
        with listener.accept()[0] as connection, connection.makefile() as lines:
            connection.settimeout(HUNG)
            found, entered = [await asyncio.to_thread(lines.readline) for _ in range(2)]
    found = json.loads(found.partition(":")[2])
    assert found["job"] == found["signal"] == "done" != found["node"]
    await running.client.stop("job", 1, reason="cancelled", grace_seconds=5)
    await running.exited("job")
    assert not Path(f"/proc/{int(entered)}").exists()


def test_door_starts_a_session_without_the_posix_spawn_of_python(monkeypatch):
    """That of conda's Python rejects ``setsid``."""
    monkeypatch.delattr(os, "posix_spawn")
    monkeypatch.setattr(door, "STARTER", f"import os; del os.posix_spawn{door.STARTER}")
    program, name = "import os; os.write(0, b'%d' % (os.getsid(0) == os.getpid()))", secrets.token_hex(8)
    with closing(DoorLink({})) as link, socket.create_server(f"\0{name}", family=socket.AF_UNIX) as listener:
        with link.open() as theirs:
            door.start(theirs.fileno())
        assert link.enter([sys.executable, "-I", "-S", "-c", program, name], {}, "") == ""
        with listener.accept()[0] as connection:
            connection.settimeout(HUNG)
            assert connection.recv(1) == b"1"
