"""The only writer of the runner's records: batches changes into commits, and then notifies its listener.

An attempt is recorded (as an intent) before it is spawned, and its result is on disk before it is reported. While the
disk fails or is full, results stay in memory and are retried every second, and new starts are rejected.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from concurrent.futures import Executor
from functools import partial
from typing import Protocol

from p2p.runner.attempts import EXITED, RunnerAttempt
from p2p.runner.protocol import Key
from p2p.runner.store import RunnerStore, StoreCorrupt, StoreError

RETRY_SECONDS = 1.0


class CommitListener(Protocol):
    """Is called after each commit, with the attempts in it."""

    def on_admitted(self, attempts: list[RunnerAttempt]) -> None: ...
    def on_refused(self, attempts: list[RunnerAttempt], error: str | None) -> None: ...
    def on_ended(self, attempts: list[RunnerAttempt]) -> None: ...
    def every_attempt(self) -> Iterable[RunnerAttempt]: ...


class AttemptRecorder:
    def __init__(
        self, *, store: RunnerStore, thread: Executor, listener: CommitListener, log: Callable[[str], None]
    ) -> None:
        self._store = store
        self._thread = thread
        self._listener = listener
        self._log = log
        self._intents: list[RunnerAttempt] = []
        self._changes: dict[Key, RunnerAttempt] = {}
        self._acks: list[Key] = []
        self._wake = asyncio.Event()
        self._busy = False

    @property
    def idle(self) -> bool:
        return not (self._busy or self._intents or self._changes or self._acks)

    def intend(self, attempts: list[RunnerAttempt]) -> None:
        """Records starts. This needs no fsync, so it is done inline if the store's thread is idle, which is faster."""
        if self.idle:
            try:
                refused = self._store.commit(intents=[attempt.row() for attempt in attempts], changes=(), acks=())
            except StoreCorrupt:
                pass  # `run` recreates the database
            except Exception as error:
                self._refuse(attempts, error)
                return
            else:
                self._admit(attempts, refused)
                return
        self._intents += attempts
        self._wake.set()

    def _refuse(self, intents: list[RunnerAttempt], error: Exception) -> None:
        self._log(f"cannot record: {type(error).__name__}: {error}")
        self._listener.on_refused(intents, f"the runner cannot record it: {error}")

    def _admit(self, intents: list[RunnerAttempt], refused: set[Key]) -> None:
        self._listener.on_refused([attempt for attempt in intents if attempt.key in refused], None)
        self._listener.on_admitted([attempt for attempt in intents if attempt.key not in refused])

    def change(self, attempt: RunnerAttempt) -> None:
        self._changes[attempt.key] = attempt
        self._wake.set()

    def ack(self, keys: Iterable[Key]) -> None:
        self._acks += keys
        self._wake.set()

    async def run(self) -> None:
        while True:
            await self._wake.wait()
            self._wake.clear()
            self._busy = True
            await self._commit()
            self._busy = False

    async def _commit(self) -> None:
        intents, self._intents = self._intents, []
        changes, self._changes = list(self._changes.values()), {}
        acks, self._acks = self._acks, []
        ended = [attempt for attempt in changes if attempt.state == EXITED]
        commit = partial(
            self._store.commit,
            intents=[attempt.row() for attempt in intents],
            changes=[attempt.row() for attempt in changes],
            acks=acks,
        )
        try:
            refused = await asyncio.get_running_loop().run_in_executor(self._thread, commit)
        except Exception as error:  # a disk error or a bug; neither may lose a result
            self._acks = acks + self._acks
            self._changes = {attempt.key: attempt for attempt in changes} | self._changes
            self._refuse(intents, error)
            await self._recover(error)
            self._wake.set()
            return
        for attempt in ended:
            attempt.durable = True
        self._listener.on_ended(ended)
        self._admit(intents, refused)

    async def _recover(self, error: Exception) -> None:
        if not isinstance(error, StoreCorrupt):
            await asyncio.sleep(RETRY_SECONDS)
            return
        try:
            await asyncio.get_running_loop().run_in_executor(self._thread, self._store.replace)
        except (StoreError, OSError) as second:
            self._log(f"cannot recreate the database: {second}")
            await asyncio.sleep(RETRY_SECONDS)
            return
        self._log("the database was corrupt; it was moved aside and recreated")
        self._changes = {attempt.key: attempt for attempt in self._listener.every_attempt()}
