"""A host is preempted as on Google Cloud: its metadata changes, and its system shuts down.

tests/cluster/nodes/test_spot_notices.py is the short version.
"""

from __future__ import annotations

import re
from contextlib import suppress

import psutil
import pytest

from tests.lab.lab import Lab, eventually
from tests.lab.test_churn import Fleet

pytestmark = pytest.mark.campaign("churn")
FLAG = "metadata/computeMetadata/v1/instance/preempted"


class GoogleFleet(Fleet):
    settings = {"spot_notices": {"provider": "gcp", "endpoint": "http://127.0.0.1:8099"}}  # noqa: RUF012

    def boot(self):
        host = super().boot()
        host.write({FLAG: "FALSE"})
        host.run("setsid python3 -m http.server -b 127.0.0.1 -d metadata 8099 > /dev/null 2>&1 &")
        return host


def shut_down(host, *, after_poll):
    """Sends SIGTERM to the keeper, the node, the runner and the job, as init does. Then cuts the power."""
    log = host.path("p2p-fleet/logs/p2p.log")
    doomed = []
    for process in host.processes():
        with suppress(psutil.NoSuchProcess):
            if re.search(r"p2p|train\.py", " ".join(process.cmdline())):
                doomed.append(process)
    assert len(doomed) >= 4
    host.path(FLAG).write_text("TRUE")
    if after_poll:
        eventually(lambda: "goes away" in log.read_text())
    for process in doomed:
        with suppress(psutil.NoSuchProcess):
            process.terminate()
    eventually(lambda: "stopping; " in log.read_text())
    assert "leaving: safe to stop" in log.read_text()
    host.cut_power()


def test_notice_and_sigterm_in_either_order_lose_no_checkpoint():
    with Lab(hosts=(), preinstalled=True) as lab:
        fleet = GoogleFleet(lab)
        for after_poll in (False, True):
            job = fleet.start_training(fleet.oldest)
            lab.use(list(lab.hosts.values())[-1])
            shut_down(lab.forget(fleet.oldest), after_poll=after_poll)
            fleet.list_addresses()
            assert fleet.assert_resumed(job, "step-2")["failed_attempts"] == 0
