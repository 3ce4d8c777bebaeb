"""Hosts that detect their GPUs, share them with other programs, and lose one."""

from __future__ import annotations

import time
from contextlib import ExitStack

import pytest

from tests.lab.lab import eventually
from tests.lab.users import as_member
from tests.support.patience import patient

pytestmark = pytest.mark.campaign("hosts")

TRAINER = """#!/bin/sh
cat out/step || { mkdir out; echo saved by attempt 1 > out/step; exec sleep infinity; }
"""


def states(lab, host):
    return [gpu["state"] for gpu in lab.get("/gpus")["gpus"] if gpu["node"] == host.name]


def test_jobs_avoid_an_occupied_gpu_and_use_it_once_it_is_free(lab):
    host, submit = lab["box-1"], "p2pctl submit --no-cwd --node box-1"
    record = "use-gpu sh -c 'echo $CUDA_VISIBLE_DEVICES >> ~/gpus-used'"
    with ExitStack() as stack:
        pid = host.occupy_gpu(0, memory_mb=78_000)
        stack.callback(host.run, f"kill {pid}")
        eventually(lambda: states(lab, host) == ["stranger", "free"])
        lab.laptop.run(f"{submit} --wait --gpus 1 --array 1-100 -- {record}")
        assert host.path("gpus-used").read_text().split() == [host.gpus.uuids[1]] * 100
        both = lab.laptop.run(f"{submit} --gpus 2 -- {record}").strip()
        eventually(lambda: f"pid {pid}" in lab.job(both).get("why_pending", ""))
    assert sorted(lab.wait_for(both, "completed")["gpus"]) == sorted(host.gpus.uuids)


@as_member
def test_job_on_a_lost_gpu_continues_on_another_host_from_its_snapshot(lab, project, capsys):
    project.write({"train": TRAINER})
    job = project.run("p2pctl submit --working-dir . --output out --gpus 1 --not-node box-1 -- use-gpu ./train").strip()
    eventually(lambda: lab.job(job).get("snapshot"))
    host = lab[lab.job(job)["worker"]]
    try:
        host.gpus.lose(0, xid=False)  # which takes longer to confirm, but needs no restart of the node afterwards
        lost = time.monotonic()
        record = lab.wait_for(job, "completed")
        seconds = time.monotonic() - lost
    finally:
        host.gpus.repair()
        eventually(lambda: states(lab, host) != ["unhealthy"])
    with capsys.disabled():
        print(f"\nthe job worked again {seconds:.1f} s after its GPU was lost")
    assert (record["attempt"], record["worker"] != host.name) == (2, True)
    assert lab.wait_for_log(job, "saved") == "saved by attempt 1\n"
    assert seconds < patient(200)  # ten times the target, and far less than the timeout for inactivity
