"""The parts of a node that its steps and features share."""

from pathlib import Path
from types import SimpleNamespace

from config.settings import build
from coordination.daemon_types import DaemonType
from p2p.node.parts import NodeParts


def test_loops_start_and_are_listed_in_one_order_whenever_they_are_added(tmp_path: Path) -> None:
    node = NodeParts(build({"node_id": "a", "host": "127.0.0.1", "data_dir": tmp_path}))
    listed = node.loops
    for type in (DaemonType.JOB_REAPER, DaemonType.AUDIT_LOG, DaemonType.SERVICE_PROBES):
        node.add_daemon(type, SimpleNamespace(name=type.value, run=None))
    assert list(node.supervisor.daemons) == list(listed) == ["job_reaper", "service_probes", "audit_log"]
