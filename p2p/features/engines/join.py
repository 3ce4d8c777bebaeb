"""The other ranks: each runs a worker of the engine for as long as the driver runs on rank 0."""

from __future__ import annotations

import signal
import sys

from p2p.features.engines import driver_paths
from p2p.features.engines.cluster import ClusterEngine
from p2p.features.engines.job import EngineMember
from p2p.features.engines.meeting import is_over, knock
from p2p.features.engines.processes import Processes
from p2p.system.exit_codes import as_shell

END_SECONDS = 10.0  # how long to wait for the queue to stop this member after rank 0 is gone


def join(member: EngineMember, cluster: ClusterEngine) -> int:
    """Returns the exit code. It is 0 once the driver has exited, because the driver's own code reports its outcome."""
    connection, welcome = knock(member)
    signals: list[int] = []
    signal.signal(signal.SIGTERM, lambda number, _: signals.append(number))  # the driver may need it to save its work
    try:
        paths = driver_paths.redirected(member, welcome["paths"], cluster.environment(welcome))
        with connection, paths as environment, Processes() as processes:
            host = connection.getsockname()[0].removeprefix("::ffff:")
            processes.start(cluster.worker(welcome, host), environment)
            failed = processes.watch(connection.fileno())
            if failed is not None:
                code = as_shell(failed.returncode)
                print(f"p2p-engine: {cluster.title} exited on this node with code {code}", file=sys.stderr)
                return code
            if is_over(connection):
                return 0
    finally:
        cluster.clean_up()
    _wait_for_the_end(signals)
    print("p2p-engine: rank 0 is gone", file=sys.stderr)
    return 1


def _wait_for_the_end(signals: list[int]) -> None:
    """Waits for the queue to stop this member. The job's record names the first member that fails, which should be rank
    0."""
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    if not signals:
        signal.sigtimedwait([signal.SIGTERM], END_SECONDS)
