"""Pauses processes from the test's process, as a node would."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Any

from pytest import MonkeyPatch

from p2p.runner.address import PAUSE_SOCKET_NAME, connect_to
from p2p.runner.linux.processes import read_stat, tracer_of
from p2p.runner.pauses.holder import PauseHolder
from p2p.snapshots import pausing
from p2p.system.job_user import JobUser
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob
from tests.support.nodes import NodeProcess, wait_until
from tests.support.patience import HUNG


class LocalHolder:
    """Stands in for the runner of a `Pauser`, and traces from the test's process."""

    is_too_old = False

    def connect_for_pause(self) -> socket.socket:
        ours, theirs = socket.socketpair()
        PauseHolder(theirs).start()
        return ours


def local_pauser(job: LocalJob) -> pausing.Pauser:
    runner: Any = LocalHolder()
    return pausing.Pauser(job, runner)


@contextmanager
def paused_by_parent(node: NodeProcess, job: str, *, image: str = "", user: str | None = None) -> Iterator[int]:
    """Pauses the main process of the first attempt, checks that its parent traces it, and yields its pid."""
    pid = wait_until(lambda: node.request("GET", f"/jobs/{job}/processes")[1]["processes"])[0]["pid"]
    folder, spec = str((node.data / "jobs").resolve() / f"{job}.1"), ClaimedSpec({"image": image} if image else {})
    local = LocalJob(
        id=job, attempt=1, spec=spec, directory=folder, pid=pid, user=JobUser.named(user) if user else None
    )
    runner: Any = SimpleNamespace(
        is_too_old=False, connect_for_pause=lambda: connect_to(node.data / "runner", PAUSE_SOCKET_NAME)
    )
    main = read_stat(pid)
    with MonkeyPatch.context() as patch:
        patch.setattr(pausing, "LIMIT_SECONDS", 10 * HUNG)
        with pausing.Pauser(local, runner).paused([main]) as pause:
            assert pid in pause.pids and pause.is_on(), pause
            assert read_stat(f"{main.parent}/task/{tracer_of(pid)}") is not None
            yield pid
