"""Spawning on worker threads: matching children to attempts, hung spawns, and stops during a spawn."""

from __future__ import annotations

import asyncio
import fcntl
import os
import resource
import shutil
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from p2p.runner.attempts import RunnerAttempt
from p2p.runner.linux import posix_spawn
from p2p.runner.starts import StartOutcome, Starts
from p2p.runner.stream import CapturedStream
from tests.support.patience import HUNG
from tests.unit.p2p.runner.altered import altered
from tests.unit.p2p.runner.test_leftovers import IMPATIENT, PATIENT

# Blocks the thread that spawned the first process until a line is written to a named pipe.
FIRST_IS_LATE = """
begin, gates = posix_spawn.PreparedProcess.begin, [{gate!r}]
def begin_late(*arguments):
    gate = gates.pop() if gates else os.devnull
    pid = begin(*arguments)
    with open(gate) as lines:
        lines.readline()
    return pid
posix_spawn.PreparedProcess.begin = begin_late
"""
LEFTOVERS_MAY_STAY = """
sys.modules["p2p.runner.supervisor"].LEFTOVER_GRACE_SECONDS = 1e6
"""
PASSED_OVER_ONCE = """
identify, answers = daemon.ProcessSupervisor.identify, [False]
daemon.ProcessSupervisor.identify = lambda self, attempt: answers.pop() if answers else identify(self, attempt)
"""


@contextmanager
def hanging(program: Path) -> Iterator[asyncio.Event]:
    """Makes exec of `program` block, as on a hung network disk (fcntl(2), "Leases"). The event is set when one
    blocks."""
    waits, loop = asyncio.Event(), asyncio.get_running_loop()
    handle = os.open(program, os.O_RDONLY)  # read-only, because a file that is open for writing cannot be executed
    loop.add_signal_handler(signal.SIGIO, waits.set)
    try:
        fcntl.fcntl(handle, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        yield waits
    finally:
        os.close(handle)
        loop.remove_signal_handler(signal.SIGIO)


async def test_hung_start_does_not_block_other_jobs(running):
    slow = running.root / "slow"
    shutil.copy("/bin/true", slow)
    with hanging(slow) as waits:
        await running.start("slow", str(slow))
        await asyncio.wait_for(waits.wait(), HUNG)
        for number in range(5):
            assert (await running.run(f"quick{number}", "/bin/true")).exit_code == 0
        assert not any(report.job == "slow" for report in running.history)
    assert (await running.exited("slow")).exit_code == 0


async def test_job_stopped_while_starting_is_terminated_within_its_grace(running):
    slow = running.root / "slow"
    shutil.copy("/bin/sleep", slow)
    with hanging(slow) as waits:
        await running.start("slow", str(slow), "1000")
        await asyncio.wait_for(waits.wait(), HUNG)
        await running.client.stop("slow", 1, reason="cancelled", grace_seconds=2.0)
        await running.client.sample()
    report = await running.exited("slow")
    assert (report.reason, report.signal) == ("cancelled", signal.SIGTERM)


async def test_job_stopped_before_its_start_is_recorded_gets_the_chosen_signal(node, new_signal):
    ready, gate = new_signal("ready"), new_signal("gate")
    with altered(node.directory, FIRST_IS_LATE.format(gate=str(gate.path))):
        await node.connect()
        await node.start("job", f"trap 'exit 7' USR1; echo ready > {ready.path}; while :; do sleep 0.05; done")
        await ready.line()
        await node.client.stop("job", 1, reason="cancelled", grace_seconds=HUNG, signal=signal.SIGUSR1)
        await node.client.sample()
        gate.path.write_text("go on\n")
        report = await node.exited("job")
    assert (report.reason, report.exit_code, report.signal) == ("cancelled", 7, None)


@pytest.mark.parametrize("way", ["env -i", "setsid"], ids=["known by its session", "known by its environment"])
async def test_leftovers_are_killed_if_the_job_exits_before_its_start_is_recorded(node, new_signal, way):
    pids, gate, never = new_signal("pids"), new_signal("gate"), new_signal("never")
    with altered(node.directory, FIRST_IS_LATE.format(gate=str(gate.path)) + IMPATIENT):
        await node.connect()
        await node.start("job", f"{way} /bin/sh -c 'echo $0 $$ > {pids.path}; read line < {never.path}' $$ &")
        main, stray = map(int, (await pids.line()).split())
        await node.gone(main)
        await node.run("other", "/bin/true")  # the runner looks for stray processes after each exit
        gate.path.write_text("go on\n")
        report = await node.exited("job")
    assert not Path(f"/proc/{stray}").exists()
    assert report.exit_code == 0 and "still ran in the background" in report.error


async def test_timeout_ends_the_wait_for_leftovers_of_a_job_that_exits_before_its_start_is_recorded(node, new_signal):
    pids, gate, never = new_signal("pids"), new_signal("gate"), new_signal("never")
    with altered(node.directory, FIRST_IS_LATE.format(gate=str(gate.path)) + PATIENT):
        await node.connect()
        await node.start("job", f"read line < {never.path} & echo $$ > {pids.path}", timeout_seconds=0.05)
        await node.gone(int(await pids.line()))
        await node.run("other", "/bin/true")
        gate.path.write_text("go on\n")
        report = await node.exited("job")
    assert (report.reason, report.exit_code) == ("exit", 0)


@pytest.mark.parametrize("piped_logs", [False, True])
async def test_log_is_capped_if_the_job_exits_before_its_start_is_recorded(node, new_signal, piped_logs):
    pids, gate = new_signal("pids"), new_signal("gate")
    stays_in_pipes = "from p2p.runner import masker\nmasker.UNREAD_SECONDS = 3600.0\n"
    with altered(node.directory, FIRST_IS_LATE.format(gate=str(gate.path)) + stays_in_pipes):
        await node.connect()
        script = f"head -c 8192 /dev/zero; echo $$ > {pids.path}"  # the smallest pipe holds that much
        spec = await node.start("job", script, log_cap_bytes=4096, piped_logs=piped_logs)
        await node.gone(int(await pids.line()))
        gate.path.write_text("go on\n")
        await node.exited("job")
    kept = CapturedStream(f"{spec.directory}/stdout").look()
    assert kept.size == 8192 and kept.size - kept.start <= 4096


async def test_leftovers_are_sampled_if_the_job_exits_before_its_start_is_recorded(node, new_signal):
    pids, gate, goes = new_signal("pids"), new_signal("gate"), new_signal("goes")
    with altered(node.directory, FIRST_IS_LATE.format(gate=str(gate.path)) + LEFTOVERS_MAY_STAY):
        await node.connect()
        await node.start("job", f"trap '' TERM; read line < {goes.path} & echo $$ > {pids.path}", grace_seconds=HUNG)
        await node.gone(int(await pids.line()))
        gate.path.write_text("go on\n")
        await node.reported("job", "running")
        assert [sample.job for sample in await node.client.sample()] == ["job"]
        goes.path.write_text("now\n")
        assert (await node.exited("job")).exit_code == 0


async def test_bare_processes_start_in_their_own_cwd_and_create_no_directories(running):
    places = [running.root / f"place{number}" for number in range(20)]  # more than the cache holds
    for place in places:
        place.mkdir()
    specs = [
        running.spec(f"job{n}", "echo out && echo err >&2 && echo >> seen", cwd=str(place), bare=True, folders=["a"])
        for n, place in enumerate(places * 3)
    ]
    await running.client.start(specs)
    assert {(await running.exited(spec.job)).exit_code for spec in specs} == {0}
    assert {(place / "seen").read_text() for place in places} == {"\n\n\n"}
    assert not (running.root / "jobs").exists()


async def test_hundreds_of_jobs_stopped_together_are_all_cancelled(running):
    specs = [running.spec(f"job{number}", "/bin/sleep", "1000") for number in range(300)]
    await running.client.start(specs)
    for spec in specs:
        await running.client.stop(*spec.key, reason="cancelled", grace_seconds=5.0)
    assert {(await running.exited(spec.job)).reason for spec in specs} == {"cancelled"}


@pytest.mark.parametrize("threads", [0, 2])
@pytest.mark.parametrize("changes_directory", [True, False])
async def test_each_start_has_an_outcome(node, monkeypatch, threads, changes_directory):
    """Also covers older kernels and C libraries."""
    if not changes_directory:
        monkeypatch.setattr(posix_spawn, "_add_chdir", None)
    told = asyncio.Event()
    starts = Starts(prepare=lambda attempt: None, on_outcomes=lambda urgent: told.set(), threads=threads)
    specs = [node.spec(f"job{number}", "pwd; exit 3", cwd="/usr") for number in range(200)]
    specs[7] = node.spec("job7", "/no/such/program")
    specs[8] = node.spec("job8", "/bin/true", cwd="/no/such/folder")
    attempts = [RunnerAttempt.from_spec(spec, "") for spec in specs]
    attempts[9].ending = "cancelled"
    starts.add(attempts)
    outcomes: dict[str, StartOutcome] = {}
    while len(outcomes) < len(attempts):
        await told.wait()
        told.clear()
        outcomes |= {outcome.attempt.job: outcome for outcome in starts.take()}
    assert starts.under_way == 0
    assert "No such file" in str(outcomes["job7"].failure)
    assert "cannot enter the directory '/no/such/folder'" in str(outcomes["job8"].failure)
    assert (outcomes["job9"].pid, outcomes["job9"].failure) == (None, None)
    began = [outcome.pid for outcome in outcomes.values() if outcome.pid is not None]
    assert len(began) == len(attempts) - 3
    assert {os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) for pid in began} == {3}
    assert {node.stream(spec) for spec in specs[10:]} == {b"/usr\n"}


async def test_exit_is_attributed_to_the_newest_process_with_the_pid(node, monkeypatch):
    """On a busy node, the kernel can reuse a pid within seconds."""
    pids = iter([501, 502, 503])
    monkeypatch.setattr(posix_spawn.PreparedProcess, "begin", lambda *_: next(pids))
    starts = Starts(prepare=lambda attempt: None, on_outcomes=lambda urgent: None, threads=0)
    usage = resource.getrusage(resource.RUSAGE_SELF)

    def start(name: str) -> None:
        starts.add([RunnerAttempt.from_spec(node.spec(name, "/bin/true"), "")])

    start("runs")
    starts.note_death(502, 0, usage)  # an unrelated child, whose pid the next start reuses
    start("has a pid that was another's")
    start("has ended")
    starts.note_death(503, 7, usage)
    assert [outcome.death and outcome.death.status for outcome in starts.take()] == [None, None, 7]


@pytest.mark.parametrize("log", ["stdout", "stderr"])
async def test_a_log_that_the_process_cannot_open_is_named_as_the_cause(running, log):
    """The child opens its logs and can report only an error number. It does not follow symlinks."""
    spec, elsewhere = running.spec("job", "echo out; echo err >&2"), running.root / "elsewhere"
    Path(spec.directory).mkdir(parents=True)
    Path(spec.directory, log).symlink_to(elsewhere)
    await running.client.start([spec])
    report = await running.exited("job")
    assert (report.reason, report.exit_code) == ("spawn_failed", 126)
    assert report.error.startswith("cannot make the log files in")
    assert not elsewhere.exists()


@pytest.mark.parametrize("argv", [["no-such-program"], ["/no/such/program"], ["/bin/true", "nul\0"]], ids=repr)
async def test_attempt_that_fails_to_spawn_has_empty_logs(running, argv):
    spec = await running.start("job", *argv)
    assert (await running.exited("job")).reason == "spawn_failed"
    assert (running.stream(spec), running.stream(spec, "stderr")) == (b"", b"")


async def test_exits_and_sigterm_are_handled_while_a_start_hangs(running):
    """While starts are in progress, the runner checks for signals only periodically."""
    slow = running.root / "slow"
    shutil.copy("/bin/true", slow)
    with hanging(slow) as waits:
        await running.start("slow", str(slow))
        await asyncio.wait_for(waits.wait(), HUNG)
        await running.start("long", "/bin/sleep", "1000")
        await running.reported("long", "running")
        await running.run("quick", "/bin/true")
        os.kill(running.client.runner_pid, signal.SIGTERM)
        assert (await running.exited("long")).reason == "runner_stopped"


async def test_job_skipped_as_already_exited_is_checked_again(node, new_signal):
    """A job whose main process is waiting to be reaped is not reported as running, because it has usually finished. It
    may have left other processes running, so it must be checked again."""
    gate = new_signal("gate")
    with altered(node.directory, PASSED_OVER_ONCE):
        await node.connect()
        await node.start("job", f"read line < {gate.path}")
        await node.reported("job", "running")
        gate.path.write_text("go on\n")
        assert (await node.exited("job")).exit_code == 0
