"""Nodes whose RAM and GPU memory are one. Their offers come from recordings of NVML, through the wire format."""

from __future__ import annotations

import json

import pytest

from coordination.leader.term.rounds import WorkerCapacity
from coordination.scheduling.fit import Offer
from coordination.scheduling.reasons import tally
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.dispatcher_client import capacity_message, capacity_of
from p2p.worker.gpu.nvml import NvmlReader
from p2p.worker.gpu.recordings import ReplayedLibrary
from tests.support.repository import ROOT
from tests.unit.coordination.scheduling.test_planner import PlannedCluster
from tests.unit.coordination.scheduling.virtual_cluster import need

SPARK = {}
SEPARATE = {"nvmlDeviceGetMemoryInfo_v2": {"total": 110 << 30, "free": 110 << 30}}
GRACE = SEPARATE | {"nvmlDeviceGetNumaNodeId": 1}
ON_GPU = need(gpus=1, gpu_memory_mb=100_000)
IN_RAM = need(memory_mb=100_000)


def cluster_of(tmp_path, device, memory_mb=124_610):
    recording = json.loads((ROOT / "tests/data/nvml/gb10.json").read_text())
    recording["devices"][0].update(device)
    (tmp_path / "nvml.json").write_text(json.dumps(recording))
    reading = NvmlReader(ReplayedLibrary(tmp_path / "nvml.json")).read()
    total = Allocations("n", Offer(node="n", cpus=8, memory_mb=memory_mb), tmp_path, 8, gpus=lambda: reading).total
    return PlannedCluster(capacity_of(capacity_message(WorkerCapacity(total, total, 8))).total)


@pytest.mark.parametrize("device", [SPARK, GRACE], ids=["GB10", "GH200"])
@pytest.mark.parametrize("needs", [(ON_GPU, IN_RAM), (IN_RAM, ON_GPU)], ids=["GPU first", "RAM first"])
def test_memory_is_granted_once(tmp_path, device, needs):
    cluster = cluster_of(tmp_path, device)
    (first,) = cluster.jobs(needs[0])
    (second,) = cluster.jobs(needs[1])
    assert cluster.places() == {first: "n"}
    cluster.free("n")
    assert cluster.places() == {}
    reason, _, _ = tally(needs[1], cluster.planner.candidates.nodes.values(), idle=False)
    assert "n has one memory for both" in reason
    cluster.ends(first)
    assert cluster.places() == {second: "n"}


@pytest.mark.parametrize(
    ("device", "memory_mb", "needs"),
    [
        pytest.param(SEPARATE, 124_610, [ON_GPU, IN_RAM], id="separate memories"),
        pytest.param(SPARK, 16_000, [ON_GPU, need(memory_mb=16_000)], id="little RAM is offered"),
        pytest.param(SPARK, 124_610, [need(gpus=1, gpu_memory_mb=100_000, memory_mb=100_000), need()], id="one job"),
    ],
)
def test_jobs_that_do_not_compete_run_together(tmp_path, device, memory_mb, needs):
    cluster = cluster_of(tmp_path, device, memory_mb)
    for wanted in needs:
        cluster.jobs(wanted)
    assert len(cluster.places()) == len(needs)
