"""Supervises the processes of every attempt, from the spawn until the last one exits.

An attempt goes from starting to running to exited, or directly to exited if the spawn fails or it is stopped first.

SIGTERM goes to the main process first, because it may need its workers, such as data loaders, to save its state. The
other processes get SIGTERM when the main process exits, after a quarter of the grace period if it is idle (like a shell
script with a trap), and at the latest when a quarter remains. SIGKILL follows the grace period.

The runner is a child subreaper, so a descendant whose parent dies (a *stray*) becomes its child. The runner assigns it
to an attempt (`strays`), and stops it after the main process. This needs no polling, and no signal goes
to a pid that could have been reused. If the main process has succeeded, strays may first finish their work
(`leftovers`).

A job over its memory limit gets SIGKILL immediately, as with Slurm's OverMemoryKill, because memory that it allocated
during a grace period would be taken from other jobs.

The main process of a job with an image is the keeper of its container (`containers`), which passes signals on.
"""

from __future__ import annotations

import asyncio
import os
import resource
import signal
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from p2p.runner.attempts import EXITED, MAIN_SHARE, RUNNING, STARTING, RunnerAttempt, failure_sentence, memory_sentence
from p2p.runner.confinement import door
from p2p.runner.confinement.link import DoorLink
from p2p.runner.containers import record as records
from p2p.runner.containers.owner import Containers
from p2p.runner.leftovers.watch import Leftovers, descendants_of
from p2p.runner.linux import process_tree, processes, tags
from p2p.runner.linux.groups import Group, Groups
from p2p.runner.linux.kernel_log import WRITE_SECONDS, KernelLog
from p2p.runner.linux.posix_spawn import PreparedProcess
from p2p.runner.logs import LogPair, cap_once, tail
from p2p.runner.masker import Masker
from p2p.runner.masking import Mask
from p2p.runner.pauses import freezer
from p2p.runner.pauses.server import PauseServer
from p2p.runner.protocol import Key, StartSpec
from p2p.runner.starts import THREADS, Starts
from p2p.runner.strays import StrayOwners

TOGETHER_SECONDS = 0.1  # exits are batched for this long while processes are being started
GATHER_EACH_SECONDS = 0.001  # then exits are batched for this long for each process that was started with them
GATHER_MOST_SECONDS = 0.01
LOOK_SECONDS = 0.5  # a process that saves its work uses some CPU within that, or waits for a disk
LEFTOVER_GRACE_SECONDS = 5.0  # for the processes that remain after the main process exits
CLOCKS_APART_US = 2_000_000  # tolerance for the kernel log's separate clock
UNKILLABLE_SECONDS = 30.0  # a process may hang in the kernel after SIGKILL; the attempt then finishes without it
ENTERED_SECONDS = 1.0  # until a process that a door has started joins the memory cgroup
URGENT_SECONDS = 3.0  # the same, for `kill`


class ProcessSupervisor:
    """The parent of all processes. It calls ``changed(attempt)`` when the stored record of an attempt is outdated."""

    def __init__(
        self,
        *,
        changed: Callable[[RunnerAttempt], None],
        log: Callable[[str], None],
        find_groups: Callable[[], Groups | None],
        kernel_log: KernelLog | None,
        directory: Path = Path(),
    ) -> None:
        self._loop = asyncio.get_running_loop()
        # The kernel lists children per thread, and strays under the main thread. Without such lists, strays cannot be
        # distinguished from concurrent starts, so no threads are used.
        threads = THREADS if processes.lists_children() else 0
        self._starts = Starts(prepare=self._prepare, on_outcomes=self._reap_soon, threads=threads)
        self._changed = changed
        self._log = log
        self.boot_id = processes.boot_id()
        self._main_processes: dict[int, RunnerAttempt] = {}  # by pid, until they are reaped
        # By session id (the main process's pid), until the attempt has exited.
        self._sessions: dict[int, RunnerAttempt] = {}
        self._strays: dict[int, RunnerAttempt | None] = {}  # by pid, until they are reaped; None: of no known attempt
        self._reaping: asyncio.TimerHandle | None = None
        self._gather_seconds = 0.0
        self._gather_until = 0.0  # the event loop's time
        self.set_listening: Callable[[bool], None] = lambda listens: None  # see ``signals.listen``
        self.attempts: dict[Key, RunnerAttempt] = {}  # including finished ones
        self._owners = StrayOwners(self.attempts, self._sessions, log)
        self._find_groups, self._looked_for_groups = find_groups, False
        self.groups: Groups | None = None  # made when the first attempt needs one
        self._kernel_log = kernel_log
        self.containers = Containers(directory / records.FOLDER, log)
        self.pauses = PauseServer()
        self.busy = asyncio.Event()  # set by each spawn
        self.limited = asyncio.Event()  # set by each spawn with a memory limit

    def running(self) -> list[RunnerAttempt]:
        return list(self._sessions.values())

    @property
    def starting(self) -> int:
        return self._starts.under_way

    def watched(self) -> list[RunnerAttempt]:
        """Running attempts whose memory limit is not enforced by a cgroup."""
        return [a for a in self._sessions.values() if a.memory_limit_mb and (a.group is None or not a.group.holds)]

    def roots(self) -> dict[int, RunnerAttempt]:
        """The unreaped main processes and strays, by pid. Checks for new strays, which the kernel does not announce.
        For a job with an image, they are the children of its container's init."""
        self._adopt()
        roots = {stray: owner for stray, owner in self._strays.items() if owner is not None}
        for pid, attempt in self._main_processes.items():
            if not attempt.container:
                roots[pid] = attempt
            elif (record := attempt.contained) and record.init and record.is_alive(record.init):
                roots |= dict.fromkeys(processes.children(record.init[0]), attempt)
        return roots

    def sweep_containers(self) -> None:
        self.containers.sweep(lambda: {attempt.container for attempt in self.attempts.values()})

    # -- starting ------------------------------------------------------------------------------------------------------

    def start(self, attempts: Sequence[RunnerAttempt]) -> None:
        if not attempts:
            return
        self._gather_seconds = min(GATHER_EACH_SECONDS * (len(attempts) - 1), GATHER_MOST_SECONDS)
        self._gather_until = self._loop.time() + TOGETHER_SECONDS
        if self.groups is not None or any(attempt.memory_limit_mb for attempt in attempts):
            self._gather_seconds = 0.0  # a memory limit must apply without delay
        self._starts.add(attempts)

    def _prepare(self, attempt: RunnerAttempt) -> None:
        assert attempt.spec is not None and attempt.state == STARTING
        attempt.group = self._group_for(attempt.spec)
        if not attempt.container:
            attempt.tag = tags.ProcessTag(attempt.job, attempt.attempt, attempt.directory)
        if (attempt.secrets or attempt.spec.piped_logs) and not attempt.spec.bare:
            attempt.masker = Masker(attempt.secrets)
        if attempt.spec.confinement is not None:
            attempt.link = DoorLink(attempt.spec.confinement)

    def _take_started(self) -> list[RunnerAttempt]:
        """Returns the attempts whose main process has already exited, in start order."""
        ended = []
        for outcome in self._starts.take():
            attempt, failure = outcome.attempt, outcome.failure
            if outcome.pid is not None:
                spec = self._on_started(attempt, outcome.pid, outcome.started_ms)
                if outcome.death is None:
                    attempt.env = spec.env
                    self._watch(attempt)
                    if attempt.ending is not None:  # it was stopped while it was being started
                        if attempt.deferred_signal:
                            self._send_instead_of_sigterm(attempt, attempt.deferred_signal)
                        self._end_within(attempt, attempt.grace_seconds)
                    continue
                self._on_main_death(outcome.pid, outcome.death.status, outcome.death.usage)
                ended.append(attempt)
                attempt.has_unchecked_logs = not spec.bare
                continue
            attempt.spec = None
            if failure is not None:
                attempt.ending, attempt.ending_error = "spawn_failed", str(failure)
                attempt.exit_code = failure.exit_code
            else:
                attempt.ending_error = f"{attempt.ending}: before it was started"
            self.finish(attempt)
        return ended

    def _on_started(self, attempt: RunnerAttempt, pid: int, started_ms: int) -> StartSpec:
        spec, attempt.spec = attempt.spec, None
        assert spec is not None
        if attempt.group is not None and self.groups is not None:
            self.groups.enter_soon(attempt.group, pid)
        attempt.pid, attempt.spawned_at = pid, time.clock_gettime(time.CLOCK_BOOTTIME)
        attempt.state, attempt.started_ms = RUNNING, started_ms
        self._main_processes[pid] = self._sessions[pid] = attempt
        self._owners.forget(pid)  # it may have been taken for a stray while its start was under way
        return spec

    def _watch(self, attempt: RunnerAttempt) -> None:
        """Starts enforcing the limits of an attempt, and reports its start. Most short attempts finish before this."""
        attempt.logs = LogPair(attempt.directory, attempt.log_cap_bytes)
        if (timeout_seconds := attempt.timeout_seconds) is not None:
            attempt.timeout = self._loop.call_later(timeout_seconds, self._timed_out, attempt, timeout_seconds)
        self.busy.set()
        if attempt.memory_limit_mb:
            self.limited.set()
        self._changed(attempt)

    def identify(self, attempt: RunnerAttempt) -> bool:
        """Records the main process's start time. Returns False if it has exited and waits for a batched reap, or if
        its container has not started the command yet."""
        if attempt.container and attempt.contained is None:
            record = self.containers.read(attempt.container)
            if record is None or not record.main_pid:
                return False
            attempt.contained = record
        if attempt.pid_start is None and attempt.pid is not None and not attempt.reaped:
            stat = processes.read_stat(attempt.pid)  # exists until the process is reaped
            if stat is not None and not stat.alive and self._reaping is not None:
                return False
            attempt.pid_start = stat.start if stat else None
        return True

    def enter(self, attempt: RunnerAttempt | None, argv: list[str]) -> str:
        """Starts another process in a running attempt, as one of its strays. Returns the problem, if there is one."""
        if attempt is None or attempt.env is None or attempt.ending is not None:
            return "it is exiting"
        logs = (os.devnull, log if os.path.exists(log := f"{attempt.directory}/stderr") else os.devnull)  # noqa: PTH110
        if attempt.link is not None:
            self._loop.call_later(ENTERED_SECONDS, self._adopt)
            return attempt.link.enter(argv, attempt.env, logs[1])
        try:
            with Path(os.devnull).open("rb") as nothing:
                env = {**attempt.env, **processes.ENTERED}
                pid = PreparedProcess(argv, env, nothing.fileno(), logs, "/").begin(argv[0])
        except (OSError, ValueError) as error:
            return str(error)
        tags.give(pid, tags.FOREIGN if attempt.tag is None else attempt.tag.value)
        if attempt.group is not None and self.groups is not None:
            self.groups.enter_soon(attempt.group, pid)
        self._strays[pid] = attempt
        attempt.strays.add(pid)
        return ""

    def _group_for(self, spec: StartSpec) -> Group | None:
        if not (spec.memory_limit_mb and spec.memory_kill and spec.memory_group) or spec.container:
            return None
        if not self._looked_for_groups:
            self.groups, self._looked_for_groups = self._find_groups(), True
        if self.groups is None:
            return None
        try:
            return self.groups.make(spec.job, spec.attempt, spec.memory_limit_mb)
        except OSError as error:
            self._log(f"{spec.key}: no memory cgroup ({error}); polling its memory instead")
            return None

    # -- stopping ------------------------------------------------------------------------------------------------------

    def exceeded(self, attempt: RunnerAttempt, used_mb: float) -> None:
        """Handles an attempt that exceeds its memory limit."""
        if attempt.state == EXITED or attempt.killing:
            return
        if not attempt.over_memory_mb:
            self._log(
                f"{attempt.key}: has {used_mb:.0f} MB, more than its memory limit of {attempt.memory_limit_mb} MB"
            )
        attempt.over_memory_mb = max(attempt.over_memory_mb, used_mb)
        if not attempt.memory_kill:
            return
        if attempt.is_interruptible:
            attempt.ending = "memory_limit"
            attempt.ending_error = f"{memory_sentence(attempt)} (it had {used_mb:.0f} MB)"
        if attempt.deadline is not None:
            attempt.deadline.cancel()
        self._kill(attempt)

    def stop(self, attempt: RunnerAttempt, *, reason: str, grace_seconds: float, error: str | None = None) -> None:
        """Stops an attempt. A second call can shorten the grace period, but does not change the reason."""
        if attempt.state == EXITED:
            return
        if attempt.is_interruptible:
            attempt.ending, attempt.ending_error = reason, error
        if attempt.state == STARTING:
            attempt.grace_seconds = min(attempt.grace_seconds, grace_seconds)  # it may be starting now
        if self._sessions.get(attempt.pid or 0) is attempt:  # false for orphans of an earlier runner
            self._end_within(attempt, grace_seconds)

    def interrupt(self, attempt: RunnerAttempt, number: int) -> None:
        """Call it before `stop`. Signals the main process's group, which then gets no SIGTERM. The other processes get
        theirs when they lose their parent."""
        if attempt.ending is not None or attempt.reaped:
            return
        if attempt.state == STARTING:  # its process may be running already
            attempt.deferred_signal = number
        elif attempt.state == RUNNING and self._sessions.get(attempt.pid or 0) is attempt:
            self._send_instead_of_sigterm(attempt, number)

    def _send_instead_of_sigterm(self, attempt: RunnerAttempt, number: int) -> None:
        assert attempt.pid is not None
        attempt.signal_group = True
        attempt.signalled.add(attempt.pid)
        if attempt.container:
            processes.signal_child(attempt.pid, signal.SIGRTMIN + number)
        else:
            processes.signal_as_terminal(attempt.pid, number)

    def kill(self, attempt: RunnerAttempt, *, reason: str, error: str) -> None:
        """Sends SIGKILL without SIGTERM, and finishes the attempt soon, even if its main process hangs in a driver."""
        self.reap()  # it may have completed
        if attempt.is_urgent:
            return
        attempt.is_urgent = True
        if self._sessions.get(attempt.pid or 0) is not attempt or (attempt.reaped and not attempt.strays):
            self.stop(attempt, reason=reason, grace_seconds=0, error=error)
            return
        if attempt.is_interruptible:
            attempt.ending, attempt.ending_error = reason, error
        if attempt.deadline is not None:
            attempt.deadline.cancel()
        self._kill(attempt)

    def _timed_out(self, attempt: RunnerAttempt, timeout_seconds: float) -> None:
        if attempt.awaiting is not None and attempt.leftovers is not None:  # an idle leftover must not fail the job
            attempt.leftovers.limit_seconds = 0.0
            return
        error = f"timeout after {timeout_seconds:g} s"
        self.stop(attempt, reason="timeout", grace_seconds=attempt.grace_seconds, error=error)

    def _end_within(self, attempt: RunnerAttempt, seconds: float) -> None:
        _stop_awaiting(attempt)
        when = self._loop.time() + seconds
        if not attempt.killing and (attempt.deadline is None or when < attempt.deadline.when()):
            if attempt.deadline is not None:
                attempt.deadline.cancel()
            attempt.deadline = self._loop.call_at(when, self._kill, attempt)
            if not attempt.signal_group:
                if attempt.others is not None:
                    attempt.others.cancel()
                latest = when - seconds * MAIN_SHARE
                attempt.others = self._loop.call_later(
                    seconds * MAIN_SHARE, self._check_main_process, attempt, latest, None
                )
        self._signal(attempt)

    def _check_main_process(self, attempt: RunnerAttempt, latest: float, cpu_before: float | None) -> None:
        """Signals the other processes if the main one was idle since the last check, or at ``latest`` in any case."""
        stat = None if attempt.reaped else processes.read_stat(attempt.command_pid or 0)
        now = self._loop.time()
        is_idle = stat is not None and stat.state == "S" and stat.cpu_seconds == cpu_before
        if stat is None or now >= latest or (is_idle and not freezer.is_frozen(stat.pid)):
            self._signal_others(attempt)
        else:
            again = min(now + LOOK_SECONDS, latest)
            attempt.others = self._loop.call_at(again, self._check_main_process, attempt, latest, stat.cpu_seconds)

    def _signal_others(self, attempt: RunnerAttempt) -> None:
        """Sends SIGTERM to all but the main process, because many programs abort on a second SIGTERM."""
        attempt.signal_group = True
        if not attempt.reaped and not attempt.killing and attempt.pid is not None:
            attempt.signalled.add(attempt.pid)
            if attempt.container:
                processes.signal_child(attempt.pid, signal.SIGUSR1)
            else:
                processes.signal_rest(attempt.pid, signal.SIGTERM)
        self._signal(attempt)

    def _kill(self, attempt: RunnerAttempt) -> None:
        _stop_awaiting(attempt)
        attempt.killing = True
        attempt.deadline = self._loop.call_later(_patience(attempt), self._give_up, attempt)
        # Once its parent is dead, it may be impossible to tell the job of a process that has its own session.
        for stat, _ in process_tree.members(dict.fromkeys(attempt.strays, True)):
            processes.signal_exactly(stat.pid, stat.start, signal.SIGKILL)
        self._signal(attempt)

    def _give_up(self, attempt: RunnerAttempt) -> None:
        if not attempt.reaped and attempt.pid is not None:
            self._log(f"{attempt.key}: pid {attempt.pid} still exists {_patience(attempt):g} s after SIGKILL")
            if not attempt.is_urgent:
                return
            del self._main_processes[attempt.pid]
            self._strays[attempt.pid] = None
            attempt.reaped, attempt.env, attempt.signal = True, None, signal.SIGKILL.value
        if attempt.strays:
            self._log(f"{attempt.key}: gave up on {sorted(attempt.strays)}, which survived SIGKILL")
        self.finish(attempt)

    def _signal(self, attempt: RunnerAttempt) -> None:
        """Signals each process group that holds an unreaped child of ours: SIGTERM once each, SIGKILL every time."""
        self._end_pause(attempt)
        groups = set() if attempt.reaped or attempt.pid is None else {attempt.pid}
        for stray in attempt.strays:
            groups.add(os.getpgid(stray))
        if attempt.killing:
            if attempt.group is not None and attempt.group.holds:
                attempt.group.kill()
            for group in groups:
                processes.signal_group(group, signal.SIGKILL)
            return
        if not attempt.signal_group and not attempt.reaped and attempt.pid is not None:
            if not attempt.main_signalled:
                attempt.main_signalled = True
                processes.signal_child(attempt.pid, signal.SIGTERM)
                processes.signal_group(attempt.pid, signal.SIGCONT)  # a stopped process must run to receive SIGTERM
            return
        for group in groups - attempt.signalled:
            attempt.signalled.add(group)
            processes.signal_group(group, signal.SIGTERM)
            processes.signal_group(group, signal.SIGCONT)

    def _end_pause(self, attempt: RunnerAttempt) -> None:
        """A pause must not use up the grace period."""
        self.pauses.end(attempt.key)
        if attempt.group is not None and self.groups is not None:
            self.groups.thaw_soon(attempt.group)

    # -- reaping

    def on_child_ended(self) -> None:
        self._reap_soon(not self._starts.under_way)

    def _reap_soon(self, urgent: bool) -> None:
        """Batches reaping while other attempts are starting or have just started, so that their exits share a flush."""
        now = self._loop.time()
        if not urgent:
            self._reap_by(now + TOGETHER_SECONDS)
        elif self._gather_seconds and now < self._gather_until:
            self._reap_by(now + self._gather_seconds)
        else:
            self.reap()

    def _reap_by(self, when: float) -> None:
        if self._reaping is None:
            self.set_listening(False)  # otherwise each exit would wake this thread
        elif self._reaping.when() <= when:
            return
        else:
            self._reaping.cancel()
        self._reaping = self._loop.call_at(when, self.reap)

    def reap(self) -> None:
        """Reaps every child that has exited."""
        if self._reaping is not None:
            self._reaping.cancel()
            self._reaping = None
            self.set_listening(True)
        touched = []  # in order, because the leader handles the results of consecutive jobs more cheaply
        while (dead := _next_dead()) is not None:
            pid, status, usage = dead
            if pid in self._main_processes:
                attempt: RunnerAttempt | None = self._on_main_death(pid, status, usage)
            elif pid in self._strays:
                attempt = self._on_stray_death(pid, status, usage)
            elif pid in self.containers.removals:
                self.containers.on_exit(pid, status)
                continue
            else:
                self._owners.forget(pid)
                self._starts.note_death(pid, status, usage)
                continue
            if attempt is not None:
                touched.append(attempt)
        touched += self._take_started()
        if touched:
            touched += self._adopt()
        for attempt in dict.fromkeys(touched):
            self._after_death(attempt)
            if attempt.state == RUNNING and attempt.logs is None:  # its strays are still running
                self._watch(attempt)

    def _on_main_death(self, pid: int, status: int, usage: resource.struct_rusage) -> RunnerAttempt:
        attempt = self._main_processes.pop(pid)
        attempt.reaped, attempt.env = True, None
        if attempt.link is not None:
            attempt.link.close()
        attempt.ended_ms = _now_ms()
        if os.WIFSIGNALED(status):
            attempt.signal = os.WTERMSIG(status)
        else:
            attempt.exit_code = os.WEXITSTATUS(status)
        attempt.user_seconds = round(usage.ru_utime, 6)
        attempt.system_seconds = round(usage.ru_stime, 6)
        attempt.max_rss_mb = round(usage.ru_maxrss / 1024, 3)
        return attempt

    def _on_stray_death(self, pid: int, status: int, usage: resource.struct_rusage) -> RunnerAttempt | None:
        attempt = self._strays.pop(pid)
        self._owners.forget(pid)
        if attempt is not None:
            attempt.strays.discard(pid)
            command = attempt.stray_commands.pop(pid, "")
            command = Mask(attempt.secrets).text(command, cut=True)
            if attempt.reaped and attempt.ending is None and os.WIFSIGNALED(status) and attempt.signalled:
                attempt.cut_short = attempt.cut_short or command
            attempt.stray_cpu_seconds += usage.ru_utime + usage.ru_stime
        return attempt

    def _adopt(self) -> set[RunnerAttempt]:
        """Finds the attempts of new strays, and returns those attempts. A process becomes a child of this one when its
        parent dies, so there may be new strays after each death."""
        owners = set()
        for pid in (
            processes.children() - self._main_processes.keys() - self._strays.keys() - self.containers.removals.keys()
        ):
            owner = self._owners.owner_of(pid)
            if owner is None and self._starts.under_way:
                continue  # its job's pid may not have been reported by the starting thread yet
            self._strays[pid] = owner
            if owner is None:
                if (command := processes.command_of(pid)) and not command.startswith(door.SIGNATURE):
                    self._log(f"pid {pid} belongs to no known job")
            else:
                self._owners.forget(pid)
                if owner.link is not None and owner.group is not None and self.groups is not None:
                    self.groups.enter_soon(owner.group, pid)
                owner.strays.add(pid)
                owner.stray_commands[pid] = processes.command_of(pid)
                owners.add(owner)
        self._owners.kill_unclaimed()
        return owners

    def _after_death(self, attempt: RunnerAttempt) -> None:
        if attempt.reaped and not attempt.strays:
            if self._kernel_log is not None and attempt.signal == signal.SIGKILL and attempt.ending is None:
                self._loop.call_later(WRITE_SECONDS, self.finish, attempt)  # the kernel log may name the killer
            else:
                self.finish(attempt)
        elif attempt.killing or attempt.deadline is not None:
            self._signal(attempt)
        elif attempt.reaped and (attempt.exit_code != 0 or attempt.ending is not None):
            self._end_leftovers(attempt)
        elif attempt.reaped and attempt.leftovers is None:
            ran_seconds = time.clock_gettime(time.CLOCK_BOOTTIME) - attempt.spawned_at
            attempt.leftovers = Leftovers(attempt.directory, ran_seconds, Mask(attempt.secrets))
            attempt.awaiting = self._loop.create_task(self._await_leftovers(attempt, attempt.leftovers))

    async def _await_leftovers(self, attempt: RunnerAttempt, leftovers: Leftovers) -> None:
        def look(strays: list[int]) -> float | None:
            return leftovers.look(descendants_of(strays))

        try:
            async with asyncio.timeout(leftovers.limit_seconds + UNKILLABLE_SECONDS):  # a file server may hang
                while (seconds := await asyncio.to_thread(look, [*attempt.strays])) is not None:
                    await asyncio.sleep(seconds)
                    self._adopt()
        except Exception as error:
            self._log(f"{attempt.key}: cannot watch its background processes: {error!r}")
        attempt.cut_short = leftovers.command
        self._end_leftovers(attempt)

    def _end_leftovers(self, attempt: RunnerAttempt) -> None:
        self._end_within(attempt, min(attempt.grace_seconds, LEFTOVER_GRACE_SECONDS))

    def finish(self, attempt: RunnerAttempt) -> None:
        """Finishes an attempt that has no process left. It may be one of an earlier runner."""
        if attempt.state == EXITED:
            return
        _stop_awaiting(attempt)
        for timer in (attempt.timeout, attempt.deadline, attempt.others):
            if timer is not None:
                timer.cancel()
        attempt.timeout = attempt.deadline = attempt.others = None
        if attempt.link is not None:
            attempt.link.close()
        if attempt.container:  # this method is called again when the container is gone
            name, attempt.container = attempt.container, ""
            if (record := self.containers.read(name)) is not None:
                attempt.take_outcome(record)
            if attempt.is_urgent:  # an engine waits for a process that hangs
                attempt.deadline = self._loop.call_later(URGENT_SECONDS, self.finish, attempt)
            self.containers.remove(name, lambda: self.finish(attempt))
            return
        masker, attempt.masker = attempt.masker, None
        if masker is not None and (copied := masker.finish()) is not None:  # this method is then called again
            attempt.deadline = self._loop.call_later(_patience(attempt), self.finish, attempt)
            copied.add_done_callback(lambda _: self._loop.call_soon_threadsafe(self.finish, attempt))
            return
        if attempt.logs is not None:
            attempt.logs.enforce()
            attempt.logs = None
        elif attempt.has_unchecked_logs:
            cap_once(attempt.directory, attempt.log_cap_bytes)
        self._ask_who_killed(attempt)
        attempt.reason = attempt.ending or ("out_of_memory" if attempt.killed_by else "exit")
        failed = attempt.ending is None and attempt.exit_code != 0
        last_lines = tail(attempt.directory, after=attempt.stderr_start) if failed else ""
        attempt.error = failure_sentence(attempt, last_lines)
        attempt.state = EXITED
        attempt.ended_ms = attempt.ended_ms or _now_ms()
        if attempt.pid is not None and self._sessions.get(attempt.pid) is attempt:
            del self._sessions[attempt.pid]
        self._owners.kill_unclaimed()
        self._changed(attempt)

    def _ask_who_killed(self, attempt: RunnerAttempt) -> None:
        """Checks for an OOM kill: first in the cgroup, which shows whether its own limit was hit, then in the log."""
        group, attempt.group = attempt.group, None
        if group is not None and self.groups is not None:
            kills = group.kills()
            self.groups.remove(group)
            if kills.killed and attempt.ending is None:
                if kills.own:
                    attempt.ending, attempt.ending_error = "memory_limit", memory_sentence(attempt)
                else:
                    attempt.killed_by = "the kernel's OOM killer killed it, although it was within its own memory limit"
        unknown = attempt.signal == signal.SIGKILL and attempt.ending is None and not attempt.killed_by
        if unknown and self._kernel_log is not None and attempt.pid is not None and attempt.spawned_at:
            since_us = int(attempt.spawned_at * 1e6) - CLOCKS_APART_US
            attempt.killed_by = self._kernel_log.who_killed(attempt.command_pid or 0, since_us=since_us)


def _stop_awaiting(attempt: RunnerAttempt) -> None:
    """The attempt has run until now."""
    if attempt.awaiting is not None:
        attempt.awaiting.cancel()
        attempt.awaiting, attempt.ended_ms = None, _now_ms()


def _patience(attempt: RunnerAttempt) -> float:
    return URGENT_SECONDS if attempt.is_urgent else UNKILLABLE_SECONDS


def _next_dead() -> tuple[int, int, resource.struct_rusage] | None:
    while True:
        try:
            pid, status, usage = os.wait4(-1, os.WNOHANG)
        except ChildProcessError:
            return None
        if not os.WIFSTOPPED(status):  # the stops of a pause are reported even without WUNTRACED
            return (pid, status, usage) if pid else None


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
