"""Stopping a job: all of its processes, within the grace period, and no other processes."""

from __future__ import annotations

import asyncio
import os
import signal
import time

import pytest

from p2p.runner import takeover
from tests.support.patience import patient
from tests.unit.p2p.runner.altered import altered

IGNORE_TERM = "trap '' TERM; echo $$ > {path}; while :; do sleep 1000; done"


async def test_stop_kills_a_grandchild_that_ignores_sigterm(running, new_signal):
    stubborn = new_signal()
    script = f'(exec sh -c "{IGNORE_TERM.format(path=stubborn.path).replace("$", chr(92) + "$")}") & wait'
    await running.start("job", script)
    grandchild = int(await stubborn.line())
    await running.client.stop("job", 1, reason="cancelled", grace_seconds=0.3)
    report = await running.exited("job")
    assert (report.signal, report.reason, report.error) == (15, "cancelled", "cancelled: killed by SIGTERM")
    assert not _exists(grandchild), "the exit was reported before all processes were gone"


async def test_leader_that_ignores_sigterm_is_killed_after_its_grace(running, new_signal):
    ready = new_signal()
    await running.start("job", IGNORE_TERM.format(path=ready.path))
    await ready.line()
    began = time.monotonic()
    await running.client.stop("job", 1, reason="stale", grace_seconds=0.5)
    report = await running.exited("job")
    assert (report.signal, report.reason) == (9, "stale")
    assert time.monotonic() - began >= 0.5


async def test_job_that_exits_within_its_grace_keeps_its_exit_code(running, new_signal):
    ready = new_signal()
    script = f"trap 'echo bye; exit 7' TERM; echo x > {ready.path}; while :; do sleep 0.01; done"
    spec = await running.start("job", script)
    await ready.line()
    await running.client.stop("job", 1, reason="cancelled", grace_seconds=30)
    report = await running.exited("job")
    assert (report.exit_code, report.signal, report.reason) == (7, None, "cancelled")
    assert running.stream(spec) == b"bye\n"


# On SIGTERM, sends a line through its worker and prints the reply, which is empty if the worker is dead.
WITH_A_WORKER = """
mkfifo to from; cat < to > from & exec 3> to 4< from
trap 'echo saved >&3; read line <&4; echo "$line"; exit 7' TERM
echo x > {path}; wait
"""
SAVES = "trap 'echo saved; exit 7' TERM; echo x > {path}; while :; do sleep 0.01; done"


async def test_a_main_process_can_save_with_the_help_of_its_workers(running, new_signal):
    ready = new_signal()
    spec = await running.start("job", WITH_A_WORKER.format(path=ready.path))
    await ready.line()
    await running.client.stop("job", 1, reason="preempted", grace_seconds=1000)
    assert (await running.exited("job")).exit_code == 7
    assert running.stream(spec) == b"saved\n"


async def test_a_main_process_that_is_busy_saving_keeps_its_workers_for_longer(running, new_signal):
    """The "clock" script is stopped right after the job, and exits when a quarter of the grace period has passed."""
    ready, go, grace = new_signal(), running.root / "go", patient(8)
    slow = WITH_A_WORKER.replace("'echo saved", f"'while [ ! -e {go} ]; do :; done; echo saved")
    spec = await running.start("job", slow.format(path=ready.path))
    await ready.line()
    await running.start("clock", f"trap 'exit 5' TERM; echo x > {ready.path}; sleep 1000; exit 6")
    await ready.line()
    for job in ("job", "clock"):
        await running.client.stop(job, 1, reason="preempted", grace_seconds=grace)
    assert (await running.exited("clock")).exit_code == 5
    go.touch()
    assert (await running.exited("job")).exit_code == 7
    assert running.stream(spec) == b"saved\n"


async def test_signal_group_sends_sigterm_to_all_processes_together(running, new_signal):
    ready = new_signal()
    spec = await running.start("job", WITH_A_WORKER.format(path=ready.path), signal_group=True)
    await ready.line()
    await running.client.stop("job", 1, reason="preempted", grace_seconds=1000)
    await running.exited("job")
    assert b"saved" not in running.stream(spec)


async def test_a_program_behind_a_shell_can_save(running, new_signal):
    ready = new_signal()
    (running.root / "inner").write_text(SAVES.format(path=ready.path))
    spec = await running.start("job", f"sh {running.root / 'inner'}; true")
    await ready.line()
    await running.client.stop("job", 1, reason="preempted", grace_seconds=1000)
    await running.exited("job")
    assert running.stream(spec) == b"saved\n"


async def test_a_program_behind_a_script_that_waits_for_it_can_save(running, new_signal):
    """A shell runs its trap only after the foreground program has exited."""
    ready = new_signal()
    (running.root / "inner").write_text(SAVES.format(path=ready.path))
    spec = await running.start("job", f"trap 'echo tidied; exit 5' TERM; sh {running.root / 'inner'}; exit 6")
    await ready.line()
    await running.client.stop("job", 1, reason="preempted", grace_seconds=patient(4))
    assert (await running.exited("job")).exit_code == 5
    assert running.stream(spec) == b"saved\ntidied\n"


async def test_stopped_process_is_resumed_to_receive_sigterm(running, new_signal):
    ready = new_signal()
    await running.start("job", f"echo x > {ready.path}; kill -STOP $$; sleep 1000")
    await ready.line()
    await running.client.stop("job", 1, reason="cancelled", grace_seconds=1000)
    assert (await running.exited("job")).signal == 15


async def test_stop_twice_keeps_the_first_reason_and_the_shorter_grace(running, new_signal):
    ready = new_signal()
    await running.start("job", IGNORE_TERM.format(path=ready.path))
    await ready.line()
    await running.client.stop("job", 1, reason="cancelled", grace_seconds=1000)
    await running.client.stop("job", 1, reason="stale", grace_seconds=0)
    report = await running.exited("job")
    assert (report.signal, report.reason) == (9, "cancelled")


async def test_stop_right_after_start_cancels_the_job(running):
    await running.start("job", "sleep 1000")
    await running.client.stop("job", 1, reason="cancelled", grace_seconds=5)
    report = await running.exited("job")
    assert report.reason == "cancelled"


async def test_stop_of_an_unknown_attempt_is_a_no_op(running):
    await running.client.stop("nobody", 1, reason="cancelled", grace_seconds=5)
    assert (await running.run("job", "true")).exit_code == 0


async def test_timeout_is_sigterm_then_sigkill(running, new_signal):
    ready = new_signal()
    await running.start("job", IGNORE_TERM.format(path=ready.path), timeout_seconds=0.5, grace_seconds=0.2)
    await ready.line()
    report = await running.exited("job")
    assert (report.signal, report.reason, report.error) == (9, "timeout", "timeout after 0.5 s")
    assert report.ended_ms - report.started_ms >= 690


async def test_job_within_its_timeout_is_left_alone(running):
    assert (await running.run("job", "sleep 0.1", timeout_seconds=1000)).reason == "exit"


@pytest.mark.parametrize(
    "escape",
    ["", "setsid ", "env -i PATH=/usr/bin:/bin ", "set -m; "],
    ids=["same group", "own session", "no environment", "own group"],
)
async def test_processes_left_by_a_finished_job_are_killed(running, new_signal, escape):
    ready = new_signal()
    script = f"{escape}sh -c 'echo $$ > {ready.path}; exec sleep 1000' & read line < {running.root / 'go'}; exit 4"
    os.mkfifo(running.root / "go")
    await running.start("job", script)
    leftover = int(await ready.line())
    assert _exists(leftover)
    with (running.root / "go").open("w") as go:
        go.write("go\n")
    report = await running.exited("job")
    assert (report.exit_code, report.reason) == (4, "exit")
    assert not _exists(leftover)


async def test_leftover_that_ignores_sigterm_is_killed(running, new_signal):
    ready = new_signal()
    inner = IGNORE_TERM.format(path=ready.path)
    (running.root / "inner").write_text(inner)
    os.mkfifo(running.root / "go")
    script = f"sh {running.root / 'inner'} & read line < {running.root / 'go'}; exit 0"
    await running.start("job", script, grace_seconds=0.3)
    leftover = int(await ready.line())
    with (running.root / "go").open("w") as go:
        go.write("go\n")
    assert (await running.exited("job")).exit_code == 0
    assert not _exists(leftover)


DAEMON = "(setsid env -i /bin/sh -c 'echo $$ > {path}; exec /bin/sleep 1000' &)"


async def test_daemon_without_variables_ends_with_its_own_job(running, new_signal):
    """The jobs start together, and fork before the runner can have given them their final tags."""
    ready = {f"job-{n}": new_signal(f"ready-{n}") for n in range(8)}
    scripts = {job: f"{DAEMON.format(path=pipe.path)}; exec sleep 1000" for job, pipe in ready.items()}
    await running.client.start([running.spec(job, script) for job, script in scripts.items()])
    daemons = {job: int(await pipe.line()) for job, pipe in ready.items()}
    for job in ready:
        assert _exists(daemons[job])
        await running.client.stop(job, 1, reason="cancelled", grace_seconds=5)
        await running.exited(job)
    for daemon in daemons.values():
        await running.gone(daemon)


async def test_daemon_without_variables_does_not_wait_for_another_job(running, new_signal):
    ready, go = new_signal(), new_signal("go")
    await running.start("other", "sleep", "1000")
    await running.reported("other", "running")
    await running.start("job", f"{DAEMON.format(path=ready.path)}; read line < {go.path}; exit 1")
    daemon = int(await ready.line())
    go.path.write_text("go\n")
    await running.exited("job")
    assert not _exists(daemon)


async def test_daemon_without_a_tag_is_killed_after_all_jobs_that_may_own_it(running, new_signal):
    ready = new_signal()
    (running.root / "inner").write_text(DAEMON.format(path=ready.path))
    await running.start("job", f"prlimit --rttime=unlimited sh {running.root}/inner; exec sleep 1000")
    daemon = int(await ready.line())
    await running.run("other", "/bin/true")
    await running.start("later", "sleep", "1000")
    await running.reported("later", "running")
    assert _exists(daemon)
    await running.client.stop("job", 1, reason="cancelled", grace_seconds=5)
    await running.gone(daemon)


async def test_attempt_is_killed_without_its_node_when_a_later_one_takes_over_its_folder(running, tmp_path):
    pids = {}
    for job, attempt in (("moved", 1), ("newest", 2), ("other", 1)):
        await running.start(job, "sleep", "1000", attempt=attempt, host_folder=str(tmp_path))
        pids[job] = (await running.reported(job, "running", attempt)).pid
    await running.client.close()
    for job in ("newest", "moved"):
        (tmp_path / takeover.file_name(job)).write_text("2\n")
    await running.gone(pids["moved"])
    await running.connect()
    report = await running.exited("moved")
    assert (report.reason, report.signal) == ("lease_lost", 9)
    assert _exists(pids["newest"]) and _exists(pids["other"])


async def test_job_exit_does_not_affect_another_jobs_daemon(running, new_signal):
    """Both jobs leave an adopted orphan. Only the orphan of the finished job is killed."""
    ready = new_signal()
    await running.start("stays", f"(setsid sh -c 'echo $$ > {ready.path}; exec sleep 1000' &); exec sleep 1000")
    daemon = int(await ready.line())
    assert (await running.run("ends", "(setsid sleep 1000 &); exit 0")).exit_code == 0
    assert _exists(daemon)
    await running.client.stop("stays", 1, reason="cancelled", grace_seconds=5)
    await running.exited("stays")
    assert not _exists(daemon)


async def test_sigterm_to_the_runner_stops_and_records_all_jobs_and_exits(running, new_signal):
    ready = new_signal()
    await running.start("job", f"echo $$ > {ready.path}; exec sleep 1000")
    leader, runner = int(await ready.line()), running.client.runner_pid
    os.kill(runner, signal.SIGTERM)
    await running.gone(runner)
    assert not _exists(leader)
    await running.until(lambda: running.losses == 1)
    (known,) = await running.client.connect()
    assert (known.state, known.reason, known.signal) == ("exited", "runner_stopped", 15)
    await asyncio.sleep(0)


def _exists(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


async def test_kill_sends_no_sigterm_and_finishes_an_attempt_that_survives_it(node, new_signal):
    stuck = "from p2p.runner import supervisor; supervisor.URGENT_SECONDS = 0.01\n"
    stuck += "supervisor.processes.signal_group = lambda group, number: None"
    ready = new_signal()
    with altered(node.directory, stuck):
        await node.client.connect(spawn=False)
        spec = await node.start("job", SAVES.format(path=ready.path))
        await ready.line()
        await node.reported("job", "running")
        await node.client.kill("job", 1, reason="gpu_failed", error="GPU G1 failed")
        report = await node.exited("job")
        assert (report.reason, report.error, node.stream(spec)) == ("gpu_failed", "GPU G1 failed", b"")
        os.killpg(report.pid, signal.SIGKILL)
        await node.gone(report.pid)
        assert (await node.run("next", "true")).exit_code == 0
