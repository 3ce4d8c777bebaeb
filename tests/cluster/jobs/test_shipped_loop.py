"""The loop of config/jobs.yaml learns on real nodes. ``P2P_SOAK_SECONDS`` sets the duration of the long run."""

import json
import os
import time

import pytest
import yaml

from tests.support.inside import p2pctl
from tests.support.nodes import ClusterProcesses, NodeProcess, queue_of, wait_until
from tests.support.patience import allow_long_run, patient
from tests.support.shipped_loop import (
    EVALUATION,
    SELFPLAY,
    TOURNAMENT,
    download,
    one_core_flags,
    shipped_kinds,
    versions,
    win_rate,
)
from tests.support.warned_jobs import warned

SMALL = {
    SELFPLAY: {"games": 150, "simulations": 16},
    EVALUATION: {"games": 100},
    TOURNAMENT: {"games": 100},
}
SECONDS = float(os.environ.get("P2P_SOAK_SECONDS", "1800"))


def newest(node, name):
    return max(versions(node, name), default=0)


def wait_for_version(node, name, version):
    """Every batch of games shows that the fleet is not hung, but a starved step must fail the test."""
    most_batches = newest(node, "hex5-games") + 20 * version
    while newest(node, name) < version:
        batches = newest(node, "hex5-games")
        assert batches < most_batches, node.request("GET", "/populator")[1]
        wait_until(lambda before=batches: newest(node, "hex5-games") > before or newest(node, name) >= version)


def rating(node, folder):
    return json.loads((download(node, "hex5-ratings", folder) / "ladder/best.json").read_text())["elo"]


def players(node):
    return [job for job in queue_of(node).values() if job["kind"] == SELFPLAY]


def failures(node):
    return [(job["kind"], job["error"]) for job in queue_of(node).values() if job["state"] == "failed"]


def test_one_core_trains_promotes_and_rates_a_model(tmp_path):
    """The first network beats the untrained one by far, so the gate does not depend on luck."""
    kinds = shipped_kinds()
    for name, params in SMALL.items():
        kinds[name]["params"] |= params
    (file := tmp_path / "jobs.yaml").write_text(yaml.safe_dump({"kinds": kinds}))
    with NodeProcess(tmp_path, ["--jobs-file", str(file), *one_core_flags(tmp_path)]) as node:
        wait_for_version(node, "hex5-network", 3)
        wait_for_version(node, "hex5-ratings", 1)
        assert rating(node, tmp_path / "ratings") > 100
        assert not failures(node)
        assert warned(queue_of(node).values()) == {}
        wait_until(lambda: any(job["inputs"]["best"].get("version") for job in players(node)))


@pytest.mark.campaign("learning")
def test_node_without_options_trains_three_times_and_promotes_within_five_minutes(tmp_path):
    two_cores = ",".join(map(str, sorted(os.sched_getaffinity(0))[:2]))
    began = time.monotonic()
    with NodeProcess(tmp_path, prefix=["taskset", "--cpu-list", two_cores]) as node:
        wait_for_version(node, "hex5-network", 3)
        wait_for_version(node, "hex5-best", 1)
        seconds = time.monotonic() - began
        print(f"three trainings and a promoted model after {seconds:.0f} s")
        assert seconds < patient(300)
        assert not failures(node)
        assert warned(queue_of(node).values()) == {}
        assert p2pctl("jobs", "populator", via=node).out.startswith("healthy")


@pytest.mark.campaign("learning")
def test_best_model_beats_the_first_after_half_an_hour_with_a_killed_leader(tmp_path):
    """The first model is the first that was promoted, which already wins nearly all games against an untrained one."""
    allow_long_run(SECONDS)
    with ClusterProcesses(tmp_path, 3, flags=one_core_flags(tmp_path), settings={}) as cluster:
        began = time.monotonic()

        def run_until(share):
            time.sleep(max(began + share * SECONDS - time.monotonic(), 0))

        leader = cluster.start(voters=3).leader()
        wait_for_version(leader, "hex5-ratings", 1)
        first = download(leader, "hex5-best@1", tmp_path / "first")
        first_rating = rating(leader, tmp_path / "first-ratings")

        run_until(0.1)  # while the model still improves quickly
        leader, node = cluster.leader(), cluster.followers()[0]
        trainings = wait_until(lambda: newest(node, "hex5-network"))
        leader.destroy()
        cluster.leader(other_than=leader)
        wait_for_version(node, "hex5-network", trainings + 2)
        run_until(0.3)
        cluster.restore()
        run_until(1)

        against_first = win_rate(download(node, "hex5-best", tmp_path / "best"), first)
        last_rating = rating(node, tmp_path / "ratings")
        counts = {kind["publish"]: newest(node, kind["publish"]) for kind in shipped_kinds().values()}
        print(f"{counts}; Elo {first_rating} -> {last_rating}; the best wins {against_first:.1%} against the first")
        assert not failures(node)
        assert against_first >= 0.8
        assert last_rating > first_rating
        for kind in shipped_kinds().values():  # the jobs that are running hold a few more
            assert len(versions(node, kind["publish"])) <= 2 * kind["keep"]
