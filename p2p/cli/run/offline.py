"""Lets ``run`` on a terminal wait while its machine is offline. A script must not hang, so it gives up instead.

Only a cluster that does not respond at all is awaited without a limit. If a node responds, and a job's files or logs
are unavailable, the usual limits apply.
"""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Callable
from typing import TypeVar

from coordination.leader.files.lost import reports_loss
from p2p.cli import follow
from p2p.cli.client import CliClient
from p2p.cli.output import terminal
from p2p.system.errors import CliError, CommandFailed, TargetUnreachable

NOTICE_SECONDS = 5.0  # a shorter interruption is not mentioned
PAUSE_SECONDS = 1.0
NOTICE = "no node responds; waiting to reconnect (Ctrl-C leaves the job running)"

T = TypeVar("T")


def contact_for(client: CliClient, until: float | None) -> follow.Contact:
    if terminal.is_terminal(sys.stdout) and terminal.is_terminal(sys.stderr):
        return PatientContact(client, terminal.say, until)
    return follow.Contact(terminal.say)


class PatientContact(follow.Contact):
    """Prints one line for each outage, and gives up only at `until` (monotonic seconds)."""

    def __init__(self, client: CliClient, say: follow.Say, until: float | None) -> None:
        super().__init__(say)
        self._client = client
        self._until = until
        self._notice_lock = threading.Lock()
        self._is_offline = False

    def answered(self) -> None:
        super().answered()
        self._is_offline = False

    def failed(self, error: CliError) -> None:
        if not isinstance(error, TargetUnreachable):
            if self._is_offline:
                self.answered()  # the time offline does not count against this request
            super().failed(error)
            return
        if follow.is_past(self._until):
            raise error
        self._is_offline = True
        with self._notice_lock:
            if not self._warned and time.monotonic() - self._since >= NOTICE_SECONDS:
                self._warned = True
                self._say(NOTICE)
        time.sleep(PAUSE_SECONDS)

    def await_cluster(self) -> bool:
        was_offline = False
        while error := self._probe():
            was_offline = True
            self.failed(error)
        if was_offline:
            self.answered()
        return was_offline

    def across_outages(self, call: Callable[[], T]) -> T:
        """The first failure may be due to an outage that has just ended, and the other nodes may return later."""
        deadline: float | None = None
        while True:
            try:
                return call()
            except TargetUnreachable as error:
                if reports_loss(str(error)):
                    raise
                if self.await_cluster() or deadline is None:
                    deadline = time.monotonic() + follow.BRIEF_SECONDS
                elif follow.is_past(deadline):
                    raise
            time.sleep(follow.AGAIN_SECONDS)

    def _probe(self) -> TargetUnreachable | None:
        try:
            self._client.get("/health")
        except TargetUnreachable as error:
            return error
        except CommandFailed:
            pass  # an unhealthy node is reachable
        return None
