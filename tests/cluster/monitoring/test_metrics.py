"""``GET /metrics`` on a real node: each metric changes when its event occurs. `test_monitoring` checks which nodes
export each metric, and that the rules and the dashboard query no others."""

from __future__ import annotations

import contextlib
import json
import shutil
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from p2p.monitoring.prometheus.catalogue import MAX_KINDS, OTHER
from tests.cluster.samples import never_down, of, promtool_is_content, samples, value
from tests.cluster.streams import streaming
from tests.support.nodes import ROOT, NodeProcess, wait_until


def sh(script: str, **more: Any) -> dict[str, Any]:
    return {"command": ["sh", "-c", script], "requires": {"cpus": 0}, **more}


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    """A node with two recorded GPUs that takes a snapshot every few entries."""
    folder = tmp_path_factory.mktemp("metrics")
    shutil.copy(ROOT / "tests/data/nvml/two_h100.json", folder / "recording.json")
    offer = {"cpus": 8, "memory_mb": 8_000, "fixture": str(folder / "recording.json")}
    (folder / "resources.yaml").write_text(yaml.safe_dump(offer))
    settings = {"work": {"gpu_sample_seconds": 0.2}, "cluster": {"snapshot_entries": 20, "keep_entries": 5}}
    with NodeProcess(folder, ["--no-populate", "--resources", str(folder / "resources.yaml")], settings) as made:
        yield made


def test_gpu_metrics_use_base_units_and_report_an_unhealthy_gpu(node: NodeProcess) -> None:
    recording = node.folder / "recording.json"
    sound = recording.read_text()
    broken = json.loads(sound)
    devices, told = json.loads(sound)["devices"], samples(node)
    for index, device in enumerate(devices):
        memory = device["nvmlDeviceGetMemoryInfo_v2"]
        labels = {"gpu": str(index), "uuid": device["nvmlDeviceGetUUID"], "model": "NVIDIA H100 80GB HBM3"}
        for name, expected in {
            "memory_size_bytes": pytest.approx(memory["total"], abs=1 << 20),
            "memory_used_bytes": pytest.approx(memory["used"], abs=1 << 20),
            "memory_free_bytes": pytest.approx(memory["free"], abs=1 << 20),
            "utilization_ratio": device["nvmlDeviceGetUtilizationRates"]["gpu"] / 100,
            "temperature_celsius": device["nvmlDeviceGetTemperature(0)"],
            "processes": len(device["nvmlDeviceGetComputeRunningProcesses"]),
            "healthy": 1,
            "ecc_uncorrected_errors": 0,
        }.items():
            assert of(told, f"p2p_gpu_{name}", **labels) == expected, name
    broken["devices"][1]["nvmlDeviceGetTotalEccErrors(1,0)"] = 3
    first, second = (device["nvmlDeviceGetUUID"] for device in devices)
    for body, healthy in ((json.dumps(broken), 0), (sound, 1)):
        recording.with_suffix(".new").write_text(body)
        recording.with_suffix(".new").replace(recording)
        wait_until(lambda healthy=healthy: value(node, "p2p_gpu_healthy", uuid=second) == healthy)
        told = samples(node)
        assert of(told, "p2p_gpu_ecc_uncorrected_errors", uuid=second) == (0 if healthy else 3)
        assert of(told, "p2p_gpu_healthy", uuid=first) == 1 and of(told, "p2p_gpu_reading_up") == 1


def test_job_lifecycle_is_counted(node: NodeProcess) -> None:
    before = samples(node)
    node.wait_for(node.submit(**sh("true")), "completed")
    node.wait_for(node.submit(**sh("exit 7", max_attempts=2, retry_backoff_seconds=0)), "failed")
    kind = {"kind": "command"}
    grown: list[tuple[str, dict[str, str], int]] = [
        ("p2p_job_events_total", {"event": "submitted", **kind}, 2),
        ("p2p_job_events_total", {"event": "completed", **kind}, 1),
        ("p2p_job_events_total", {"event": "failed", **kind}, 1),
        ("p2p_claims_granted_total", kind, 3),
        ("p2p_claimed_jobs_total", {}, 3),
        ("p2p_attempts_started_total", kind, 3),
        ("p2p_attempts_failed_total", {"reason": "exit", **kind}, 2),
        ("p2p_job_wait_seconds_count", kind, 3),
        ("p2p_job_run_seconds_count", kind, 3),
        ("p2p_worker_jobs_pulled_total", {}, 3),
        ("p2p_worker_attempts_ended_total", {"reason": "exit"}, 2),
    ]

    def counted() -> bool:
        after = samples(node)
        never_down(before, after)
        return all(of(after, name, **labels) == of(before, name, **labels) + n for name, labels, n in grown)

    wait_until(counted)
    after = samples(node)
    assert of(after, "p2p_claims_answered_total", answer="jobs") > 0
    commits = [of(metrics, "p2p_journal_commit_seconds_count") for metrics in (before, after)]
    assert commits[1] - commits[0] >= 8, "a submit, a claim, a start and a result for each job"
    assert of(after, "p2p_journal_fsync_seconds_count") > of(before, "p2p_journal_fsync_seconds_count")


def test_listeners_and_requests_are_counted_by_template(node: NodeProcess) -> None:
    for path in ("/jobs/there-is-none", "/jobs/nor-this", "/no/such/page", "/no/other%00page", "/jobs/a/b/c/d"):
        assert node.request("GET", path)[0] == 404
    node.request("FROBNICATE", "/jobs")
    told = samples(node)
    assert of(told, "p2p_http_requests_total", route="/jobs/{id}", method="GET", status="4xx") == 2
    counted = [dict(labels) for name, labels in told if name == "p2p_http_requests_total"]
    routes = {labels["route"] for labels in counted}
    assert "(none)" in routes and not any(word in route for route in routes for word in ("there-is-none", "such"))
    assert {labels["method"] for labels in counted} <= {"GET", "POST", "OTHER"}
    with contextlib.ExitStack() as stack:
        for _ in range(10):  # a disconnected listener is counted until the next event
            stack.enter_context(streaming(node, "/events"))
        assert value(node, "p2p_event_listeners") >= 10
    assert value(node, "p2p_http_request_seconds_count", route="/events") == 0


def test_snapshot_and_log_compaction_metrics(node: NodeProcess) -> None:
    def forgotten() -> bool:
        """The log is compacted up to the older of two snapshots."""
        for _ in range(10):
            node.submit(**sh("true", requires={"cpus": 4_000}))
        told = samples(node)
        return of(told, "p2p_journal_log_entries") < of(told, "p2p_journal_last_index")

    wait_until(forgotten)
    told = samples(node)
    assert abs(of(told, "p2p_journal_snapshot_timestamp_seconds") - time.time()) < 3_600
    assert of(told, "p2p_journal_snapshot_bytes") > 1_000
    index, applied = of(told, "p2p_journal_snapshot_index"), of(told, "p2p_journal_applied_index")
    assert 20 <= index <= applied
    assert of(told, "p2p_journal_entries_since_snapshot") == applied - index
    assert of(told, "p2p_journal_store_bytes", store="queue") > 0 < of(told, "p2p_journal_store_bytes", store="journal")
    promtool_is_content(node)


# -- many kinds, many jobs ---------------------------------------------------------------------------------------------


@contextlib.contextmanager
def node_of_many_kinds(folder: Path, kinds: int) -> Iterator[NodeProcess]:
    catalogue = {"kinds": {f"kind-{n:03}": {"command": ["true"]} for n in range(kinds)}}
    (folder / "jobs.yaml").write_text(yaml.safe_dump(catalogue))
    with NodeProcess(folder, ["--no-populate", "--no-worker"], {"jobs_file": str(folder / "jobs.yaml")}) as node:
        yield node


@pytest.mark.campaign("variants")
def test_two_hundred_kinds_are_capped_at_65_labels_that_add_up(tmp_path: Path) -> None:
    with node_of_many_kinds(tmp_path, 200) as node:
        jobs = [{"kind": f"kind-{n % 200:03}", "requires": {"cpus": 1}} for n in range(1_000)]
        assert node.request("POST", "/jobs", {"jobs": jobs})[0] == 201
        first = samples(node)
        pending = {dict(labels)["kind"]: n for (name, labels), n in first.items()
                   if name == "p2p_jobs" and dict(labels)["state"] == "pending"}  # fmt: skip
        assert len(pending) == MAX_KINDS + 1 and sum(pending.values()) == 1_000
        assert pending[OTHER] == 5 * (200 - MAX_KINDS)
        assert len([name for name, _ in first if name == "p2p_oldest_pending_job_age_seconds"]) == MAX_KINDS + 1
        assert node.request("POST", "/jobs", {"jobs": jobs})[0] == 201
        second = samples(node)
        of_jobs = [{key for key in told if key[0].startswith("p2p_job")} for told in (first, second)]
        assert of_jobs[0] == of_jobs[1], "the label of a kind changed"
        never_down(first, second)


@pytest.mark.campaign("properties")
def test_scrapes_under_load_are_complete_and_monotonic(tmp_path: Path) -> None:
    with node_of_many_kinds(tmp_path, 5) as node:
        stop, refused = threading.Event(), list[int]()

        def submit() -> None:
            body = {"jobs": [{"kind": f"kind-{n % 5:03}"} for n in range(500)]}
            while not stop.is_set():
                status, _ = node.request("POST", "/jobs", body)
                if status != 201:
                    refused.append(status)

        threads = [threading.Thread(target=submit) for _ in range(3)]
        for thread in threads:
            thread.start()
        told = samples(node)
        try:
            while of(told, "p2p_journal_commit_index") < 60:
                now = samples(node)
                never_down(told, now)
                told = now
        finally:
            stop.set()
            for thread in threads:
                thread.join()
        assert not refused
        assert value(node, "p2p_scrape_errors_total") == 0
        assert value(node, "p2p_job_events_total", event="submitted") == value(node, "p2p_jobs", state="pending")
