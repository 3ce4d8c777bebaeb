"""What ``run`` and the doctor say while nodes are far, or come and go."""

from __future__ import annotations

import os
import threading
from types import SimpleNamespace

from coordination.errors import Refused
from coordination.http.target import Target
from p2p.cli import doctor, follow
from p2p.cli.doctor import asking
from tests.support.patience import HUNG
from tests.unit.p2p.cli.test_doctor_findings import cluster


def test_node_that_falls_silent_again_is_reported_again(monkeypatch):
    def read(on_failure):
        for line in (b"after a restart\n", b"after a partition\n"):
            on_failure(Refused(503, "unreachable", field="node"))
            on_failure(Refused(503, "unreachable", field="node"))
            yield line

    monkeypatch.setattr(follow, "AGAIN_SECONDS", 0)
    said = []
    source = follow.JobLogStream("stdout")
    output = follow.JobOutput(None, "job", {source: len}, said.append, follow.LogSelection())
    output._record = {}
    output._copy_log(source, SimpleNamespace(attempt=1, read=read, cut_off=False), follow=True)
    assert said == ["its node does not respond; attempt 1 may be lost"] * 2


def test_doctor_waits_longer_for_the_cluster_than_for_this_machine(monkeypatch):
    def ask_cluster(*_, **__):
        threading.Event().wait(0.2)  # the distance
        return cluster()

    monkeypatch.setattr(doctor, "MACHINE_SECONDS", 0.01)
    monkeypatch.setattr(asking, "FAR_FACTOR", 100 * HUNG)
    monkeypatch.setattr(doctor, "ask_cluster", ask_cluster)
    monkeypatch.setattr(doctor, "inspect_machine", lambda *_, **__: None)
    call = SimpleNamespace(target=lambda env: Target(("127.0.0.1:1",), "token"), token_file=None)
    assert "leader" in {finding["check"] for finding in doctor.examine(call, os.environ, say=print)["findings"]}
