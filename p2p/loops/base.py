"""The base class of all background loops.

An iteration (`turn`) that fails with a transient error is counted and retried after the usual interval. Any other
exception terminates the loop, and the daemon manager restarts it with backoff and reports the failure.
"""

from __future__ import annotations

import asyncio
import logging
import time
from abc import ABC, abstractmethod
from collections import Counter
from typing import ClassVar, Self

from typing_extensions import TypedDict

from coordination import live
from coordination.answers import Answer
from coordination.errors import in_words
from coordination.responses import At
from p2p.cluster.transient import TRANSIENT_ERRORS
from p2p.system.tasks import run_periodically

log = logging.getLogger(__name__)
LOG_AGAIN_SECONDS = 30.0  # a repeated failure is logged once per this interval


class LoopRecord(TypedDict):
    running: bool
    last_run_time: At | None
    runs: int
    errors: int
    last_error: str | None
    last_error_at: At | None
    interval_seconds: float
    stats: dict[str, int | float]


class ErrorCount:
    """The errors of a loop and of its parts."""

    def __init__(self, name: str) -> None:
        self._name = name
        self.total = 0
        self.last: str | None = None
        self.last_at: float | None = None  # unix seconds
        self._logged_at = float("-inf")

    def add(self, error: Exception) -> None:
        self.total += 1
        previous, self.last = self.last, in_words(error)
        self.last_at = time.time()
        now = time.monotonic()
        if previous != self.last or now - self._logged_at >= LOG_AGAIN_SECONDS:
            self._logged_at = now
            log.warning("%s: %s", self._name, self.last)


class Loop(ABC):
    """Subclasses define `name` and `turn`. `stats` are counters, which ``/status`` shows unchanged."""

    name: ClassVar[str]
    _instance: ClassVar[Loop | None] = None

    def __init__(
        self, interval_seconds: float, *, wake: asyncio.Event | None = None, errors: ErrorCount | None = None
    ) -> None:
        """`wake` and `errors` are shared with parts that exist before the loop. Setting `wake` equals `poke`."""
        self.interval_seconds = interval_seconds
        self.is_running = False
        self.last_run_time: float | None = None  # unix seconds of the latest iteration
        self.runs = 0
        self._errors = errors or ErrorCount(self.name)
        self.stats: Counter[str] = Counter()
        self._poke = wake or asyncio.Event()
        type(self)._instance = self

    @classmethod
    def get_instance(cls) -> Self | LoopHandle:
        """The live loop inside a node; elsewhere a handle that reads the node's ``/status``."""
        if cls._instance is not None and live.is_live():
            assert isinstance(cls._instance, cls)
            return cls._instance
        return LoopHandle(cls.name)

    @abstractmethod
    async def turn(self) -> None:
        """Runs one iteration."""

    def poke(self) -> None:
        """Starts the next iteration without waiting for the interval."""
        self._poke.set()

    async def run(self) -> None:
        """Iterates until cancelled, or until an iteration fails."""

        async def iterate() -> float:
            await self.run_once()
            return self.interval_seconds  # an iteration may have changed it

        self.is_running = True
        try:
            await run_periodically(iterate, self.interval_seconds, wake=self._poke)
        finally:
            self.is_running = False
            await self.clean_up()

    async def clean_up(self) -> None:  # noqa: B027 - most loops leave nothing behind
        """Stops the work that iterations have left running. The loop may be started again afterwards."""

    async def run_once(self) -> None:
        """Runs and counts one iteration. A transient error is recorded and not raised."""
        self.began_turn()
        try:
            await self.turn()
        except TRANSIENT_ERRORS as error:
            self._failed(error)
        except Exception as error:
            self._failed(error)
            raise

    def began_turn(self) -> None:
        """Counts an iteration. A `turn` with an inner loop calls this for each pass."""
        self.last_run_time = time.time()
        self.runs += 1

    def _failed(self, error: Exception) -> None:
        self._errors.add(error)

    @property
    def errors(self) -> int:
        return self._errors.total

    @property
    def last_error(self) -> str | None:
        return self._errors.last

    @property
    def last_error_at(self) -> float | None:
        """Unix seconds."""
        return self._errors.last_at

    def as_json(self) -> LoopRecord:
        return {
            "running": self.is_running,
            "interval_seconds": self.interval_seconds,  # some loops shorten it while there is work
            "last_run_time": self.last_run_time,
            "runs": self.runs,
            "errors": self.errors,
            "last_error": self.last_error,
            "last_error_at": self.last_error_at,
            "stats": dict(self.stats),
        }


class LoopHandle:
    """A loop of a node in another process. Each property requests the node's ``/status``."""

    def __init__(self, name: str) -> None:
        self._name = name

    def _read(self) -> Answer:
        loops = live.backend().call("status")["loops"]
        found: Answer = loops.get(self._name) or Answer(
            {"running": False, "last_run_time": None, "runs": 0, "errors": 0, "last_error": None, "stats": {}}
        )
        return found

    @property
    def is_running(self) -> bool:
        return bool(self._read()["running"])

    @property
    def last_run_time(self) -> float | None:
        """Unix seconds of the latest iteration, or None before the first."""
        at: float | None = self._read()["last_run_time"]
        return at

    @property
    def runs(self) -> int:
        return int(self._read()["runs"])

    @property
    def errors(self) -> int:
        return int(self._read()["errors"])

    @property
    def stats(self) -> Answer:
        stats: Answer = self._read()["stats"]
        return stats
