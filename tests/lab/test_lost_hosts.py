"""Hosts lose power, are reclaimed, and are added."""

from __future__ import annotations

import json

from tests.lab.lab import eventually
from tests.lab.spec import Spec

# The first attempt saves, and saves again on SIGTERM. A later attempt prints the save that it finds.
TRAIN = """
import os, pathlib, signal, socket, sys
checkpoints = pathlib.Path(os.environ["P2P_CHECKPOINT_DIR"])
if found := sorted(checkpoints.iterdir()):
    print("resumed from", found[-1].read_text(), "on", socket.gethostname())
    sys.exit()

def save(name):
    pathlib.Path("draft").write_text(name)
    pathlib.Path("draft").rename(checkpoints / name)

signal.signal(signal.SIGTERM, lambda *_: (save("step-2"), sys.exit(143)))
save("step-1")
signal.pause()
"""


def start_training(lab, project, host):
    """Start the job on this host without pinning it there, and return once its first save is on another node."""
    project.write({"train.py": TRAIN})
    others = " ".join(name for name in lab.hosts if name != host.name)
    project.run(f"for node in {others}; do p2pctl cordon $node; done")
    try:
        job = project.run("p2pctl submit --working-dir . --retry-backoff 0 -- python train.py").strip()
        eventually(lambda: lab.json(f"job {job}")["checkpoints"])
    finally:
        project.run(f"for node in {others}; do p2pctl uncordon $node; done")
    return job


def test_work_survives_a_power_cut_of_the_leader_and_the_host_rejoins(lab, project):
    doomed = lab[lab.json("status")["leader"]]
    lab.use(next(host for host in lab.hosts.values() if host is not doomed))
    done = project.run(f"p2pctl submit --no-cwd --node {doomed.name} -- sh -c 'echo kept > $P2P_OUTPUT_DIR/f'").strip()
    lab.wait_for(done, "completed")
    job = start_training(lab, project, doomed)

    doomed.cut_power()
    worker = lab.wait_for(job, "completed")["worker"]
    assert project.run(f"p2pctl logs {job}") == f"resumed from step-1 on {worker}\n"
    assert project.run(f"p2pctl fetch {done} results >&2; cat results/f") == "kept\n"

    doomed.power_on()
    lab.up()
    assert project.run(f"p2pctl submit --wait --no-cwd --node {doomed.name} -- hostname") == f"{doomed.name}\n"


def test_an_added_spot_host_hands_over_its_job_on_notice(lab, project):
    spot = lab.add_host(Spec(name="spot-1", number=21, user="spot"), settings={"work": {"drain_on_sigterm": True}})
    try:
        lab.up()
        spot.cut_power()  # a new installation must survive this too
        spot.power_on()
        lab.up()
        job = start_training(lab, project, spot)
        spot.spot_notice()
        record = lab.wait_for(job, "completed")
        assert project.run(f"p2pctl logs {job}") == f"resumed from step-2 on {record['worker']}\n"
        assert record["failed_attempts"] == 0
    finally:
        lab.remove_host(spot)


def test_the_tunnel_moves_to_another_host_when_its_own_loses_power(lab):
    tunnel = lab.laptop.run("p2pctl fleet tunnel > tunnel.log 2>&1 & echo $!").strip()

    def node():
        done = lab.laptop.attempt("timeout 20 p2pctl --url 127.0.0.1:8770 status --json")
        return json.loads(done.stdout or "{}").get("asked")

    try:
        first = eventually(node)
        lab[first].cut_power()
        assert eventually(node) != first
    finally:
        lab.laptop.run(f"kill {tunnel}")


def test_the_result_of_a_setup_is_intact_after_a_power_cut(lab, project):
    """`sync other` commits the file system's journal, and with it the names of the files, but not their content."""
    host = lab["box-2"]
    project.write({"code": "any"})
    job = "p2pctl submit --wait --node box-2 --working-dir . --setup 'echo built > library' -- cat library"
    assert project.run(job) == "built\n"
    host.run("echo > other; sync other")
    host.cut_power()
    host.power_on()
    lab.up()
    assert project.run(job) == "built\n"
