"""The runner's daemon: handles the client's messages, reports attempts after each commit, and decides when to exit."""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

from p2p.runner import takeover
from p2p.runner.address import LOG_NAME, PAUSE_SOCKET_NAME, listen_in
from p2p.runner.attempts import EXITED, RunnerAttempt
from p2p.runner.background_tasks import BackgroundTasks
from p2p.runner.linux import signals
from p2p.runner.linux.groups import Groups, UnusableCgroups
from p2p.runner.linux.kernel_log import KernelLog
from p2p.runner.logs import StreamCap
from p2p.runner.orphans import Orphans
from p2p.runner.protocol import MAX_KNOWN_ATTEMPTS, AttemptReport, Key, StartSpec
from p2p.runner.recorder import AttemptRecorder
from p2p.runner.session import RunnerSession
from p2p.runner.store import RunnerStore
from p2p.runner.supervisor import ProcessSupervisor
from p2p.system.exit_codes import NOT_RUNNABLE

OWN_LOG_BYTES = 1024 * 1024
TELL_SECONDS = 0.03  # an attempt is recorded and reported as running only if it lasts this long
# The runner exits after this long without a client or any record, in case the node was killed before it stopped it.
ALONE_SECONDS = 300.0

STOPPED = "the runner was stopped while this job ran"


class RunnerDaemon:
    def __init__(self, directory: Path, store: RunnerStore) -> None:
        self._directory = directory
        self._own_log = StreamCap(str(directory / LOG_NAME), OWN_LOG_BYTES, holes=False)
        self._store = store
        self._store_thread = ThreadPoolExecutor(1, "store")
        self._recorder = AttemptRecorder(store=store, thread=self._store_thread, listener=self, log=self.log)
        self._supervisor = ProcessSupervisor(
            changed=self._on_changed,
            log=self.log,
            find_groups=self._find_groups,
            kernel_log=KernelLog.open(),
            directory=directory,
        )
        self._background = BackgroundTasks(supervisor=self._supervisor, orphans=Orphans(self._load()), log=self.log)
        self._session: RunnerSession | None = None
        self._unsent_reports: list[AttemptReport] = []
        self._untold: list[RunnerAttempt] = []  # started, but not yet reported
        self._ended = asyncio.Event()
        self._ending = False
        self._alone_since = time.monotonic()

    # -- startup and shutdown ------------------------------------------------------------------------------------------

    async def run(self, ready: Callable[[], None]) -> None:
        loop = asyncio.get_running_loop()
        supervisor = self._supervisor
        supervisor.set_listening = signals.listen(on_sigchld=supervisor.on_child_ended, on_sigterm=self._on_sigterm)
        self._explain_lost_records()
        supervisor.sweep_containers()
        for_pauses = listen_in(self._directory, PAUSE_SOCKET_NAME)
        loop.add_reader(for_pauses, supervisor.pauses.admit, for_pauses)
        listener = listen_in(self._directory)
        server = await loop.create_unix_server(lambda: RunnerSession(self), sock=listener)
        self.log(f"ready, pid {os.getpid()}, {len(self._supervisor.attempts)} attempts on record")
        ready()
        background = self._background
        functions = (
            self._recorder.run,
            background.cap_logs,
            background.end_orphans,
            background.answer_samples,
            background.watch_memory,
            takeover.TakeoverWatch(supervisor.running, supervisor.busy, self._on_taken_over).run,
            partial(background.run_every_second, self._every_second),
        )
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(background.restart_after_errors(function)) for function in functions]
            await self._ended.wait()
            server.close()
            loop.remove_reader(for_pauses)
            for_pauses.close()
            for task in tasks:
                task.cancel()
        if self._session is not None:
            self._session.close()
        if self._supervisor.groups is not None:
            self._supervisor.groups.close()
        self._store_thread.submit(self._store.close)
        self._store_thread.shutdown()
        self.log("ended")

    def _find_groups(self) -> Groups | None:
        try:
            groups = Groups.find(self._directory, self.log)
        except UnusableCgroups as reason:
            self.log(f"memory limits are enforced by polling, not by cgroups: {reason}")
            return None
        self.log(f"memory limits are enforced by cgroups below {groups.base}")
        return groups

    def _load(self) -> list[RunnerAttempt]:
        attempts = [RunnerAttempt.from_row(row) for row in self._store.load()]
        self._supervisor.attempts.update((attempt.key, attempt) for attempt in attempts)
        return [attempt for attempt in attempts if attempt.state != EXITED]

    def _explain_lost_records(self) -> None:
        if self._store.lost_records is None:
            return
        self.log(self._store.lost_records)
        for attempt in self._background.find_unrecorded(self._directory.parent):
            self._supervisor.attempts[attempt.key] = attempt
            self._on_changed(attempt)

    def _every_second(self) -> None:
        self._own_log.enforce()
        self._supervisor.sweep_containers()
        if self._supervisor.groups is not None:
            self._supervisor.groups.tidy()
            self._supervisor.groups.thaw_overdue()
        alone = self._session is None and time.monotonic() - self._alone_since > ALONE_SECONDS
        if alone and not self._supervisor.attempts and not self._ending:
            self.log("exiting: no client and no attempts")
            self._ending = True
        self._end_if_idle()

    def _on_taken_over(self, attempt: RunnerAttempt, error: str) -> None:
        if attempt.state != EXITED and not attempt.is_urgent:
            self.log(f"{attempt.key}: {error}")
            self._supervisor.kill(attempt, reason=takeover.REASON, error=error)

    def _on_sigterm(self) -> None:
        self.log("SIGTERM: stopping all jobs")
        self._ending = True
        for attempt in self._unfinished():
            self._supervisor.stop(attempt, reason="runner_stopped", grace_seconds=attempt.grace_seconds, error=STOPPED)
        self._end_if_idle()

    def _end_if_idle(self) -> None:
        if self._ending and self._recorder.idle and not self._unfinished():
            self._ended.set()

    def _unfinished(self) -> list[RunnerAttempt]:
        return [attempt for attempt in self._supervisor.attempts.values() if attempt.state != EXITED]

    # -- messages

    def on_hello(self, session: RunnerSession) -> list[AttemptReport]:
        """A new connection displaces the previous one."""
        if self._session is not None:
            self._session.displace()
        self._session = session
        self._unsent_reports.clear()
        return [attempt.report() for attempt in self._supervisor.attempts.values()]

    def on_disconnected(self, session: RunnerSession) -> None:
        if self._session is session:
            self._session = None
            self._alone_since = time.monotonic()
            self._unsent_reports.clear()

    def on_start(self, specs: Iterable[StartSpec]) -> None:
        """An attempt that is already known is only reported, not run again."""
        intents = []
        for spec in specs:
            known = self._supervisor.attempts.get(spec.key)
            if known is not None:
                self._report(known.report())
            elif self._ending:
                self._refuse(spec.key, "the runner is shutting down")
            elif len(self._supervisor.attempts) >= MAX_KNOWN_ATTEMPTS:
                self._refuse(spec.key, f"the runner already holds {MAX_KNOWN_ATTEMPTS} attempts")
            else:
                attempt = self._supervisor.attempts[spec.key] = RunnerAttempt.from_spec(spec, self._supervisor.boot_id)
                intents.append(attempt)
        if intents:
            self._recorder.intend(intents)

    def on_stop(self, key: Key, *, reason: str, grace_seconds: float, signal: int) -> None:
        attempt = self._supervisor.attempts.get(key)
        if attempt is not None:
            if signal:
                self._supervisor.interrupt(attempt, signal)
            self._supervisor.stop(attempt, reason=reason, grace_seconds=grace_seconds)

    def on_kill(self, key: Key, *, reason: str, error: str) -> None:
        attempt = self._supervisor.attempts.get(key)
        if attempt is not None:
            self._supervisor.kill(attempt, reason=reason, error=error)

    def on_ack(self, keys: Iterable[Key]) -> None:
        """Forgets finished attempts. Only a result that has been reported can be acknowledged."""
        known = self._supervisor.attempts
        reported = [key for key in keys if (attempt := known.get(key)) is not None and attempt.durable]
        for key in reported:
            del known[key]
        if reported:
            self._recorder.ack(reported)

    def on_sample(self, session: RunnerSession, number: Any) -> None:
        self._background.request_sample(session, number)

    def secrets_of(self, key: Key) -> Sequence[str]:
        attempt = self._supervisor.attempts.get(key)
        return attempt.secrets if attempt is not None else ()

    def on_enter(self, key: Key, argv: list[str]) -> str:
        return self._supervisor.enter(self._supervisor.attempts.get(key), argv)

    def on_shutdown(self) -> int:
        """Returns the number of unfinished jobs. If there are none, the process exits once its records are on disk."""
        unfinished = len(self._unfinished())
        if not unfinished:
            self._ending = True
            asyncio.get_running_loop().call_soon(self._end_if_idle)
        return unfinished

    # -- after commits (`CommitListener` in recorder.py)

    def on_admitted(self, attempts: list[RunnerAttempt]) -> None:
        self._supervisor.start(attempts)

    def on_refused(self, attempts: list[RunnerAttempt], error: str | None) -> None:
        for attempt in attempts:
            self._supervisor.attempts.pop(attempt.key, None)
            if error is None:
                self._report(AttemptReport(job=attempt.job, attempt=attempt.attempt, state="forgotten"))
            else:
                self._refuse(attempt.key, error)

    def on_ended(self, attempts: list[RunnerAttempt]) -> None:
        for attempt in attempts:
            self._report(attempt.report())
        if self._ending:
            asyncio.get_running_loop().call_soon(self._end_if_idle)

    def every_attempt(self) -> Iterable[RunnerAttempt]:
        return self._supervisor.attempts.values()

    def _on_changed(self, attempt: RunnerAttempt) -> None:
        if attempt.state == EXITED:
            self._recorder.change(attempt)
            return
        if not self._untold:
            asyncio.get_running_loop().call_later(TELL_SECONDS, self._tell_started)
        self._untold.append(attempt)

    def _tell_started(self) -> None:
        """Records and reports the attempts that still run. Until then, the "starting" record suffices for cleanup."""
        untold, self._untold = self._untold, []
        for attempt in untold:
            if attempt.state == EXITED:
                continue
            if self._supervisor.identify(attempt):
                self._recorder.change(attempt)
                self._report(attempt.report())
            else:
                self._on_changed(attempt)  # check again, because it may have left processes behind

    def _refuse(self, key: Key, error: str) -> None:
        """Reports an attempt that never ran as failed. It needs no record."""
        self._report(AttemptReport(*key, state=EXITED, exit_code=NOT_RUNNABLE, reason="spawn_failed", error=error))

    def _report(self, report: AttemptReport) -> None:
        """Sends a report, batched with the others of this event loop iteration."""
        if self._session is None:
            return
        if not self._unsent_reports:
            asyncio.get_running_loop().call_soon(self._send_reports)
        self._unsent_reports.append(report)

    def _send_reports(self) -> None:
        reports, self._unsent_reports = self._unsent_reports, []
        if self._session is not None:
            self._session.send_reports("reports", reports)

    def log(self, line: str) -> None:
        self._own_log.enforce()
        write_log(line)


def write_log(line: str) -> None:
    """Writes a line to the runner's log. Errors are ignored, so that a full disk does not affect jobs."""
    stamp = time.strftime("%Y-%m-%dT%H:%M:%S%z")
    with contextlib.suppress(OSError):
        os.write(2, f"{stamp} {line}\n".encode(errors="replace"))
