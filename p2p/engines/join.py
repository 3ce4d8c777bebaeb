"""The other ranks: a worker of the engine, for as long as the driver runs on rank 0."""

from __future__ import annotations

import signal
import sys

from p2p.engines import driver_paths
from p2p.engines.cluster import Cluster
from p2p.engines.job import Member
from p2p.engines.meeting import is_over, knock
from p2p.engines.processes import Processes, exit_code

END_SECONDS = 10.0  # for the queue to end this member, once rank 0 is gone


def join(member: Member, cluster: Cluster) -> int:
    """Returns the exit code: 0 if the driver has ended, however that went, for its own exit code says so."""
    connection, welcome = knock(member)
    told: list[int] = []
    signal.signal(signal.SIGTERM, lambda number, _: told.append(number))  # the driver may need it to save its work
    try:
        paths = driver_paths.redirected(member, welcome.get("paths"), cluster.environment(welcome))
        with connection, paths as environment, Processes() as processes:
            host = connection.getsockname()[0].removeprefix("::ffff:")
            processes.start(cluster.worker(welcome, host), environment)
            failed = processes.watch(connection.fileno())
            if failed is not None:
                print(f"p2p-engine: {cluster.title} ended here with code {exit_code(failed)}", file=sys.stderr)
                return exit_code(failed)
            if is_over(connection):
                return 0
    finally:
        cluster.clean_up()
    _wait_for_the_end(told)
    print("p2p-engine: rank 0 is gone", file=sys.stderr)
    return 1


def _wait_for_the_end(told: list[int]) -> None:
    """Whoever fails first is named in the job's record, and that should be rank 0. So this waits until the queue, which
    has heard of it, ends this member too."""
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    if not told:
        signal.sigtimedwait([signal.SIGTERM], END_SECONDS)
