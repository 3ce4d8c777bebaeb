"""Parses the settings and runs a node.

Exit codes: 0 stopped on request; 1 could not start (the reason is on stderr); 2 a setting is invalid; 3 the cluster
was lost (`cluster.lost_seconds`); 70 the disk or the state failed, and the process exited to protect the data.
"""

from __future__ import annotations

import asyncio
import gc
import logging
import os
import sys
from collections.abc import Sequence

from config.access import SettingsError
from config.settings import ROOT, Settings
from coordination.errors import CoordinationError
from p2p.features.on_node import FEATURES
from p2p.node import ClusterLost, Node, StartError, version
from p2p.node.output import NodeLog
from p2p.raft.storage import StorageError
from p2p.raft.storage.room import is_full
from p2p.startup import allocator, start_folder, stored_node
from p2p.startup.start_warnings import founding_note, new_cluster_warning, short_token_warning
from p2p.system import temporary
from p2p.system.patient_loop import PatientLoop
from p2p.system.tasks import cancel_all, run_periodically
from p2p.worker.machine.resources import ResourcesError

log = logging.getLogger("p2p")
ROOM_SECONDS = 2.0  # between two attempts to start on a full disk
REPAIR_SECONDS = 2.0  # between two checks of the log file and the temporary folder
SWITCH_SECONDS = 0.001  # how long another thread may hold the interpreter while the event loop waits
# The garbage collector's threshold (default: 700). Few objects are in cycles, and a full collection blocks the event
# loop of a leader with 1,000 workers for a tenth of a second.
OBJECTS_A_COLLECTION = 20_000


def main(arguments: Sequence[str] | None = None) -> int:
    """Starts a node and returns its exit code when it has stopped."""
    output = NodeLog(sys.stderr)
    logging.basicConfig(level=logging.INFO, handlers=[output])
    sys.setswitchinterval(SWITCH_SECONDS)
    gc.set_threshold(OBJECTS_A_COLLECTION)
    allocator.share_arenas()
    try:
        start = start_folder.enter(sys.argv[1:] if arguments is None else arguments)
    except SettingsError as error:
        print(f"p2p_orchestrator: {error}", file=sys.stderr)  # noqa: T201 - a person's terminal
        return 2
    except start_folder.AmbiguousStart as error:
        print(f"p2p_orchestrator: cannot start: {error}", file=sys.stderr)  # noqa: T201 - a person's terminal
        return 1
    if start.folder is not None:
        sys.argv[1:] = start.flags  # for `own_start_line`
    if start.warning:
        log.warning("%s", start.warning)
    try:
        with asyncio.Runner(loop_factory=PatientLoop) as runner:
            runner.run(_run_and_repair(start, output))
    except (StartError, StorageError, CoordinationError, ResourcesError) as error:
        print(f"p2p_orchestrator: cannot start: {error}", file=sys.stderr)  # noqa: T201 - a person's terminal
        return 1
    except ClusterLost as error:
        print(f"p2p_orchestrator: stopped: {error}", file=sys.stderr)  # noqa: T201 - a person's terminal
        return 3
    except KeyboardInterrupt:
        return 0
    return 0


async def _run_and_repair(start: start_folder.NodeStart, output: NodeLog) -> None:
    """Runs the node, and meanwhile repairs what it has inherited from its login. A node that logs nothing would
    otherwise hold on to a deleted log, and running jobs would lack their temporary folder."""

    def repair() -> None:
        output.follow_rotation()
        temporary.repair()

    repair()
    repairing = run_periodically(lambda: asyncio.to_thread(repair), REPAIR_SECONDS, wait_first=True)
    repairs = asyncio.create_task(repairing, name="repairs")
    try:
        await _run(start.settings, start.flags, start.founding_objection)
    finally:
        await cancel_all([repairs])


async def _run(settings: Settings, flags: Sequence[str] = (), founding_objection: str = "") -> None:
    def ready(node: Node) -> None:
        # `asyncio.Runner` waits for this thread.
        asyncio.get_running_loop().run_in_executor(None, stored_node.record_start, settings, flags, os.environ, ROOT)
        log.info(
            "node %s (version %s) listens on %s:%d; curl %s/status",
            settings.node_id,
            version(),
            settings.host,
            node.port,
            node.url,
        )

    if warning := short_token_warning(settings):
        log.warning("%s", warning)
    if warning := new_cluster_warning(settings.data_dir, settings.peers):
        log.warning("%s", warning)
    if founding_objection:
        log.warning("%s", founding_objection)
    elif note := founding_note(settings):
        log.info("%s", note)
    reported = False
    while True:
        node = Node(settings, FEATURES, founding_objection)
        try:
            return await node.run(ready=ready)
        except (OSError, StorageError) as error:
            if not is_full(error):
                raise
            if not reported:
                log.critical("the disk is full, and this node does not start until it is not: %s", error)
                reported = True
        if await node.stops_within(ROOM_SECONDS):
            return None
