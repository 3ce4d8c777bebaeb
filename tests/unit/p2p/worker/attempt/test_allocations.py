"""Reading a job's JSON files, tracking free resources, and the environment of a job's process."""

from __future__ import annotations

import errno
import json
import os
from pathlib import Path
from typing import Any

import pytest

from config.settings import WorkerSettings
from coordination.scheduling.fit import Offer
from p2p.job_folder.small_files import read_json
from p2p.worker.attempt import allocations
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.phases import Phase
from p2p.worker.gpu.devices import GpuMemoryHolder, GpuReading, NodeGpuReading, ProcessInfo
from p2p.worker.hooks import WorkerHooks
from p2p.worker.launch.start_specs import StartSpecs

LIMIT = 10_000


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ('{"score": 7}', {"score": 7}),
        ('{"loss": NaN, "best": -Infinity}', {"loss": None, "best": None}),
        ("[" * 60 + "]" * 60, json.loads("[" * 60 + "]" * 60)),
    ],
    ids=["an object", "NaN and Infinity", "as deep as it may be"],
)
def test_a_jobs_file_is_read_as_json(tmp_path: Path, text: str, value: object) -> None:
    path = tmp_path / "result.json"
    path.write_text(text)
    read = read_json(path, LIMIT)
    assert read is not None
    assert json.loads(read) == value


def test_non_finite_numbers_are_replaced_with_a_note(tmp_path: Path) -> None:
    path, notes = tmp_path / "result.json", []
    path.write_text('{"said": "NaN"}')
    read_json(path, LIMIT, notes)
    assert notes == []
    path.write_text('{"loss": NaN}')
    assert read_json(path, LIMIT, notes) == b'{"loss":null}'
    assert [note["message"] for note in notes] == [
        "result.json has NaN, which is not finite and was replaced with null"
    ]


def test_missing_file_gives_no_result(tmp_path: Path) -> None:
    assert read_json(tmp_path / "result.json", LIMIT) is None


@pytest.mark.parametrize(
    ("make", "why"),
    [
        (lambda path: os.mkfifo(path), "is not a file"),
        (lambda path: path.mkdir(), "is not a file"),
        (lambda path: path.symlink_to("/etc/passwd"), "cannot be read"),
        (lambda path: path.write_text("{"), "is not JSON"),
        (lambda path: path.write_bytes(b"\xff"), "is not JSON"),
        (lambda path: path.write_text("1" * (LIMIT + 1)), "is larger than"),
        (lambda path: path.write_text("[" * 70 + "]" * 70), "levels deep"),
    ],
    ids=["pipe", "folder", "link", "half written", "bytes", "too large", "too deep"],
)
def test_invalid_result_file_is_rejected_without_blocking(tmp_path: Path, make: object, why: str) -> None:
    path = tmp_path / "result.json"
    assert callable(make)
    make(path)
    with pytest.raises(ValueError, match=why):
        read_json(path, LIMIT)


def test_worker_with_a_full_disk_takes_no_jobs_until_there_is_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: Any) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    place = Allocations("n", Offer(node="n", cpus=1), tmp_path, 4)
    monkeypatch.setattr(allocations, "SCARCE_MB", 1 << 40)
    with monkeypatch.context() as while_full:
        while_full.setattr("os.posix_fallocate", full)
        place.measure_disk()
        assert (place.disk_full, place.free_slots()) == (True, 0)
    assert place.measure_disk() > 0
    assert (place.disk_full, place.free_slots()) == (False, 4)


# -- GPUs as measured -------------------------------------------------------------------------------------------------


def reading(**changes: Any) -> NodeGpuReading:
    return NodeGpuReading(
        gpus=(
            GpuReading(uuid="G1", memory_mb=40_000, reserved_mb=500, **changes),
            GpuReading(uuid="G2", memory_mb=40_000),
        )
    )


def place_of(tmp_path: Path, told: list[NodeGpuReading]) -> Allocations:
    return Allocations("n", Offer(node="n", cpus=8), tmp_path, 4, gpus=lambda: told[0])


def with_gpu(place: Allocations, job: str = "j", **requires: Any) -> None:
    asked = {"gpus": 1, "gpu_memory_mb": 16_000, "gpu_share": 0.5, **requires}
    place.add({"id": job, "attempt": 1, "requires": asked, "gpus": ["G1"]})


def free(place: Allocations) -> list[tuple[int, float]]:
    return [(gpu.memory_free_mb, gpu.share_free) for gpu in place.free().gpus]


def test_free_gpu_memory_is_measured(tmp_path: Path) -> None:
    stranger = GpuMemoryHolder(7, 10_000, None, ProcessInfo(1, 7))
    told = [reading(used_mb=10_000, holders=(stranger,))]
    place = place_of(tmp_path, told)
    assert free(place) == [(29_500, 1.0), (40_000, 1.0)]
    assert [gpu.memory_free_mb for gpu in place.total.gpus] == [39_500, 40_000], "the total ignores current use"
    with_gpu(place)
    assert free(place) == [(13_500, 0.5), (40_000, 1.0)]
    own = GpuMemoryHolder(8, 12_000, None, ProcessInfo(1, 8, "python", "j", 1, str(place.attempt_folder("j", 1))))
    told[0] = reading(used_mb=22_000, holders=(stranger, own))
    assert free(place)[0] == (13_500, 0.5), "the job's use is within its grant"
    place.jobs["j", 1].phase = Phase.ENDED
    assert free(place)[0] == (17_500, 1.0), "memory is not free until the driver releases it"


def test_unhealthy_gpu_has_no_free_capacity(tmp_path: Path) -> None:
    place = place_of(tmp_path, [reading(why="Xid 79: it has fallen off the bus")])
    assert free(place) == [(0, 0.0), (40_000, 1.0)]
    with_gpu(place)
    assert free(place) == [(0, 0.0), (40_000, 1.0)]
    assert [gpu.healthy for gpu in place.free().gpus] == [False, True]


def test_gpus_that_appear_while_the_node_runs_are_offered(tmp_path: Path) -> None:
    told = [NodeGpuReading(error="NVML has not responded for over 10 s")]
    place = place_of(tmp_path, told)
    assert place.free().gpus == ()
    told[0] = reading()
    assert len(place.free().gpus) == len(place.total.gpus) == 2


def test_process_group_is_signalled_only_on_request(tmp_path: Path) -> None:
    place = Allocations("n1", Offer(node="n1", cpus=4), tmp_path, 8)
    told = [
        {"id": f"j{n}", "attempt": 1, "command": ["true"], **more} for n, more in enumerate(({}, {"signal": "group"}))
    ]
    assert [
        StartSpecs(place, WorkerHooks(), "http://x").of(place.add(job), WorkerSettings()).signal_group for job in told
    ] == [False, True]


@pytest.mark.parametrize(
    ("gpus", "how", "told"),
    [
        (["G2", "G1"], "uuid", {"CUDA_VISIBLE_DEVICES": "G2,G1", "P2P_GPU_INDEXES": "3,0"}),
        (
            ["G2"],
            "index",
            {"CUDA_VISIBLE_DEVICES": "3", "P2P_GPU_INDEXES": "3", "CUDA_DEVICE_ORDER": "PCI_BUS_ID"},
        ),
        (["MIG-1"], "index", {"CUDA_VISIBLE_DEVICES": "MIG-1"}),
        ([], "index", {"CUDA_VISIBLE_DEVICES": ""}),
    ],
    ids=["uuids, and the numbers beside them", "numbers", "an instance that has none", "no GPU"],
)
def test_job_gets_its_gpus_by_uuid_or_by_index(tmp_path: Path, gpus: list[str], how: str, told: dict[str, str]) -> None:
    there = NodeGpuReading(
        gpus=(GpuReading(uuid="G1", index=0), GpuReading(uuid="G2", index=3), GpuReading(uuid="MIG-1", parent="G3"))
    )
    place = place_of(tmp_path, [there])
    job = place.add({"id": "j", "attempt": 1, "command": ["true"], "gpus": gpus, "cuda_devices": how})
    env = StartSpecs(place, WorkerHooks(), "http://x").of(job, WorkerSettings()).env
    assert {name: value for name, value in env.items() if name.startswith("CUDA_") or "GPU" in name} == told


def test_job_gets_its_cpus_and_memory_in_the_environment(tmp_path: Path) -> None:
    place = Allocations("n2", Offer(node="n2", cpus=4), tmp_path, 8)

    def told(**requires: float) -> tuple[str | None, str | None]:
        job = place.add({"id": "j", "attempt": len(place.jobs), "command": ["true"], "requires": requires})
        env = StartSpecs(place, WorkerHooks(), "http://x").of(job, WorkerSettings()).env
        return env.get("P2P_CPUS"), env.get("P2P_MEMORY_MB")

    assert [told(), told(cpus=0.5), told(cpus=2, memory_mb=4000)] == [("1", None), ("0.5", None), ("2", "4000")]


def test_gang_member_gets_the_addresses_of_the_others(tmp_path: Path) -> None:
    place = Allocations("n2", Offer(node="n2", cpus=4), tmp_path, 8)
    gang = {"rank": 1, "members": ["n3", "n2"], "master_addr": "10.0.0.3", "master_port": 29_500, "key": "k"}
    gang["addresses"] = ["10.0.0.3", "10.0.0.2"]
    env = (
        StartSpecs(place, WorkerHooks(), "http://x")
        .of(place.add({"id": "j", "attempt": 1, "command": ["true"], "gang": gang}), WorkerSettings())
        .env
    )
    assert (env["P2P_GANG_NODES"], env["RANK"], env["MASTER_ADDR"]) == ("n3,n2", "1", "10.0.0.3")
    assert env["P2P_GANG_KEY"] == "k"


def test_job_gets_numbers_addresses_and_a_local_rank(tmp_path: Path) -> None:
    def variables(*names: str, **fields: object) -> list[str | None]:
        place = Allocations("n2", Offer(node="n2", cpus=4), tmp_path, 8)
        job = place.add({"id": "j", "attempt": 1, "command": ["true"], **fields})
        return list(map(StartSpecs(place, WorkerHooks(), "http://x").of(job, WorkerSettings()).env.get, names))

    numbers, local = ("P2P_JOB_NUMBER", "P2P_ARRAY_NUMBER"), ("LOCAL_RANK", "LOCAL_WORLD_SIZE")
    gang = {
        "rank": 1,
        "members": ["n3", "n2"],
        "master_addr": "a",
        "master_port": 1,
        "key": "k",
        "addresses": ["a", "b"],
    }
    assert variables(*numbers, *local) == [None] * 4
    assert variables(*numbers, number=9, array={"id": "a", "number": 7}) == ["9", "7"]
    assert variables("P2P_GANG_ADDRESSES", *local, gang=gang) == ["a,b", "0", "1"]
    assert variables(*local, gang=gang, env={"LOCAL_RANK": "3"}) == ["3", "1"]
    assert variables(*local, gang=gang, gpus=["GPU-a", "GPU-b"]) == [None, None]
