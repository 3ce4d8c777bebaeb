"""The scenes of P2P_ORCHESTRATOR_OPERATIONS.md and operations_commands.md. See `scenes`."""

from __future__ import annotations

import base64
import re
import shutil
import signal
import threading
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path

from tests.runbook.blocks import SHELL, Block
from tests.runbook.deployment import Outcome
from tests.runbook.fleet import VOTERS, Box, Fleet
from tests.runbook.pages import Page, Steps
from tests.support.nodes import ROOT, wait_until
from tests.support.ports import free_port

SCENES: dict[str, Callable[[Fleet], Steps]] = {}
PAGE = Page(ROOT / "docs/runbooks/P2P_ORCHESTRATOR_OPERATIONS.md")
OTHERS = Page(Path(__file__).with_name("operations_commands.md"))
RESET = "Reset a node's journal"  # has no scene, because two other scenes run its block
UNHEALED = {"Start a cluster", "Two-node clusters"}  # sections that start without a cluster


def scene(section: str) -> Callable[[Callable[[Fleet], Steps]], Callable[[Fleet], Steps]]:
    def register(function: Callable[[Fleet], Steps]) -> Callable[[Fleet], Steps]:
        assert section not in SCENES, section
        SCENES[section] = function
        return function

    return register


def rows(output: str) -> dict[str, list[str]]:
    """Index the lines of a table by their first word, keeping the first match."""
    found: dict[str, list[str]] = {}
    for line in output.splitlines():
        if line.strip():
            found.setdefault(line.split()[0], line.split())
    return found


def running_job(f: Fleet, box: str) -> str:
    job = f.here.submit("sleep", "600", requires={"node": box, "cpus": 0.1})
    f.here.wait_for(job, "running")
    return job


def assert_untouched(f: Fleet, job: str) -> None:
    """Assert that the job is still in its first attempt and that its worker has adopted it."""

    def taken_up() -> bool:
        record = f.here.job(job)
        assert (record["state"], record["attempt"]) == ("running", 1), record
        return bool(f[record["worker"]].ask("/status")["peers"][record["worker"]]["running_jobs"])

    wait_until(taken_up)


@scene("Start a cluster")
def start_a_cluster(f: Fleet) -> Steps:
    f.wipe(*f.boxes)
    file = f.here.project / "config/token"
    file.unlink(missing_ok=True)
    yield
    assert len(base64.b64decode(file.read_text())) == 32
    assert file.stat().st_mode & 0o077 == 0
    f.use_token(file.read_text().strip())
    yield
    for name in ("box-2", "box-3"):
        f[name].launch()
    yield
    f.wait_voters(*VOTERS)
    assert len({f[name].status()["cluster_id"] for name in VOTERS}) == 1


@scene("A healthy cluster")
def a_healthy_cluster(f: Fleet) -> Steps:
    done = yield
    table = rows(done.output)
    assert table["NODE"] == ["NODE", "ROLE", "STATE", "LAG", "JOBS", "ALERTS", "ADDRESS", "VERSION"]
    assert sorted(table[name][1] for name in VOTERS) == ["follower", "follower", "leader"]
    assert {table[name][2] for name in VOTERS} == {"alive"}


@scene("Add a node")
def add_a_node(f: Fleet) -> Steps:
    f.wipe("box-4")
    f.settle("box-4")
    yield f["box-4"]
    wait_until(lambda: f.here.ask("/nodes")["nodes"].get("box-4", {}).get("state") == "alive")
    done = yield
    assert rows(done.output)["box-4"][1] == "voter"
    assert "4 voters survive no more failures than 3" in done.output
    f.here.order("/admin/voters/remove", node="box-4")


@scene("Remove a node permanently")
def remove_a_node(f: Fleet) -> Steps:
    f.settle("box-4")
    f["box-4"].launch()
    wait_until(f["box-4"].ready)
    job = f.here.run_for(0.5, requires={"node": "box-4"})
    f.here.order("/admin/voters/add", node="box-4")
    wait_until(lambda: f.here.job(job)["state"] != "pending")
    done = yield f["box-4"]
    assert "box-4 is safe to stop\n" in done.output
    assert f.here.job(job)["state"] == "completed" and f.here.job(job)["worker"] == "box-4"
    assert not f["box-4"].running
    wait_until(lambda: f.here.ask("/nodes")["nodes"]["box-4"]["state"] == "left")
    wait_until(lambda: "NODE_LEFT node=box-4" in (f.here.project / "logs/coordination.log").read_text())
    assert f.here.status()["voters"] == list(VOTERS)
    f.here.environment["NODE"] = "box-4"
    yield
    f.here.environment["NODE"] = f.here.name
    assert not f.here.ask("/nodes")["nodes"]["box-4"]["draining"]
    f.wipe("box-4")


@scene("From three nodes to one and back")
def three_to_one_and_back(f: Fleet) -> Steps:
    """The leader leaves first, and the machines that left are wiped."""
    leaving, p2pctl = VOTERS[1:], "RINGRIFT_CLUSTER_AUTH_TOKEN_FILE=config/token .venv/bin/p2pctl"
    f.lead("box-2")
    places = {f"{name}-{n}": name for name in leaving for n in range(4)}
    jobs = {
        text: f.here.submit("sh", "-c", f'echo {text} | tee "$P2P_OUTPUT_DIR/out"', requires={"node": name})
        for text, name in places.items()
    }
    for job in jobs.values():
        f.here.wait_for(job, "completed")
    for name in leaving:
        f[name].shell(f"echo {name} > ~/named; {p2pctl} files put ~/named of-{name}")
    queued = f.here.submit("true", requires={"labels": {"zone": "moon"}})

    def assert_nothing_is_lost() -> None:
        for text, job in jobs.items():
            assert f.here.page(f"/jobs/{job}/files/out") == f"{text}\n".encode()
        for name in leaving:
            f.here.shell(f"rm -rf ~/got; {p2pctl} files get of-{name} ~/got; grep -rqx {name} ~/got")
        assert f.here.job(queued)["state"] == "pending"

    done = yield
    assert all(f"{name} is safe to stop" in done.output for name in leaving)
    for name in leaving:
        f[name].kill(signal.SIGTERM)
    f.wipe(*leaving)
    f.wait_voters("box-1")
    assert_nothing_is_lost()
    f.here.wait_for(f.here.submit("true"), "completed")
    yield
    for name in leaving:
        f[name].launch()
    f.wait_voters(*VOTERS)
    assert_nothing_is_lost()
    wait_until(lambda: len(f.here.ask("/files/of-box-2")["versions"][0]["nodes"]) >= 2)
    f.here.order(f"/jobs/{queued}/cancel")


@scene("Rolling restart and upgrade")
def rolling_restart(f: Fleet) -> Steps:
    leader = f.leader
    job, before = running_job(f, leader.name), leader.node_pid
    yield leader
    assert leader.node_pid != before
    f.wait_voters(*VOTERS)
    assert_untouched(f, job)
    f.here.order(f"/jobs/{job}/cancel")


@scene("Stop a node")
def stop_a_node(f: Fleet) -> Steps:
    f.lead("box-3")
    yield f["box-3"]
    assert not f["box-3"].running
    wait_until(lambda: f.leader.name != "box-3")
    wait_until(lambda: "NODE_LEFT node=box-3" in (f.here.project / "logs/coordination.log").read_text())


@scene("Move a data directory")
def another_place(f: Fleet) -> Steps:
    disk = f.here.ask("/admin/voters")["voters"][0]["disk"]
    yield
    copy = "cp -a data/box-1 data/copy; p2pctl node start --data-dir data/copy --port"
    done = f.here.run(Block(SHELL, f"{copy} {free_port()}", "a copy without --adopt", 0))
    assert done.status == 1 and "start with --adopt" in done.output, done.output
    shutil.rmtree(f.here.project / "data/copy")

    def disks() -> set[str]:
        return {row["disk"] for row in f["box-2"].ask("/admin/voters")["voters"] if row["node"] == "box-1"}

    wait_until(lambda: disk not in disks())
    f.wait_voters(*VOTERS)
    old, moved = f.here.data, f.here.project / "data/moved"
    shutil.rmtree(old)
    moved.replace(old)  # within the file system: nothing to adopt
    f.here.kill(signal.SIGTERM)
    f.here.launch()
    f.wait_voters(*VOTERS)


@scene("A lost disk")
def an_emptied_disk(f: Fleet) -> Steps:
    before = {row["node"]: row["disk"] for row in f.here.ask("/admin/voters")["voters"]}
    f.wipe("box-2")
    f["box-2"].launch()

    def replaced() -> bool:
        status, body = f.here.request("GET", "/admin/voters")
        return status == 200 and before["box-2"] not in {row["disk"] for row in body["voters"]}

    wait_until(replaced)
    f.wait_voters(*VOTERS)
    done = yield
    after = {row["node"]: row["disk"] for row in f.here.ask("/admin/voters")["voters"]}
    assert set(after) == set(VOTERS)
    assert after["box-2"] != before["box-2"]
    assert (after["box-1"], after["box-3"]) == (before["box-1"], before["box-3"])
    assert set(VOTERS) <= set(rows(done.output))


@scene("Nodes behind NAT")
def behind_nat(f: Fleet) -> Steps:
    f.wipe("box-4")
    f.settle("box-4")
    yield f["box-4"]
    wait_until(lambda: f.here.ask("/nodes")["nodes"].get("box-4", {}).get("state") == "alive")
    row = rows(f.run(Block(SHELL, "p2pctl status", "Nodes behind NAT", 0)).output)["box-4"]
    assert (row[1], row[2], row[6]) == ("worker", "alive", "-")
    job = f.here.submit("sh", "-c", "echo from behind the wall", requires={"node": "box-4"})
    f.here.wait_for(job, "completed")
    wait_until(lambda: b"from behind the wall" in f.here.page(f"/jobs/{job}/logs"))  # its tunnels take a moment
    f.wipe("box-4")


@scene("Two-node clusters")
def two_boxes(f: Fleet) -> Steps:
    f.wipe(*f.boxes)
    two = ("box-1", "box-2")
    f.settle(*two, peers=two)
    for name in two:
        f[name].launch()
    wait_until(lambda: len(f.here.status().get("learners", ())) == 1)
    done = yield
    assert sorted(row[1] for row in rows(done.output).values() if row[0] in two) == ["leader", "learner"]
    assert "1 voter of 3 wanted" in done.output


def change_the_token(f: Fleet) -> None:
    """Replaces the token file of every node while all of them are stopped."""
    job = running_job(f, "box-2")
    for name in VOTERS:
        f[name].kill(signal.SIGTERM)
    old = str(f.here.token)
    f.use_token(old[::-1])
    f.heal()
    assert_untouched(f, job)
    f.here.order(f"/jobs/{job}/cancel")
    f.use_token(old)
    refused = f.here.request("POST", "/work_queue/purge_failed")[0]
    f.use_token(old[::-1])
    assert refused == 401


@scene("Clocks")
def clocks(f: Fleet) -> Steps:
    f.lead_with_links("box-2", {("box-2", "control", True)})
    done = yield
    assert '"voter": "box-2@' in done.output
    assert max(abs(float(ms)) for ms in re.findall(r'"clock_ahead_ms": ([-\d.]+)', done.output)) < 1_000


def reset_the_journal(box: Box) -> None:
    """Follows the section that the recoveries refer to."""
    if box.running:
        box.kill(signal.SIGTERM)
    (block,) = PAGE.sections[RESET]
    box.run(block).check(block)
    box.launch()


@scene("A node in the wrong cluster")
def two_clusters(f: Fleet) -> Steps:
    f.wipe("box-4")
    f.settle("box-4", peers=())
    box = f["box-4"]
    box.launch()
    wait_until(box.ready)
    other = box.status()["cluster_id"]
    box.kill(signal.SIGTERM)
    f.settle("box-4")
    box.launch()
    wait_until(lambda: f"belongs to cluster {other}" in f.here.log())
    done = yield
    assert other in done.output
    assert f.here.status()["cluster_id"] in done.output
    reset_the_journal(box)
    wait_until(box.ready)
    assert box.status()["cluster_id"] == f.here.status()["cluster_id"]
    f.wipe("box-4")


@scene("Permanent loss of quorum")
def lost_majority(f: Fleet) -> Steps:
    jobs = {f.here.submit("true", requires={"cpus": 900}) for _ in range(5)}
    running = running_job(f, "box-3")
    cluster = f.here.status()["cluster_id"]
    wait_until(lambda: {j["id"] for j in f.here.ask("/jobs?consistency=stale")["jobs"]} >= jobs | {running})
    for name in ("box-2", "box-3"):
        f[name].kill()
    shutil.rmtree(f["box-2"].project / "data")
    for database in f["box-3"].data.glob("raft.db*"):
        database.write_bytes(b"")
    wait_until(lambda: f.here.status().get("not_ready") == "no leader")
    f.here.kill(signal.SIGTERM)
    done = yield
    assert "box-1 holds entries up to" in done.output
    assert "Lost: whatever box-2, box-3 acknowledged after entry" in done.output
    assert "Nothing was changed" in done.output
    done = yield
    assert "box-1 is the only voter of the new cluster" in done.output
    f.here.launch()
    wait_until(f.here.ready)
    assert f.here.status()["cluster_id"] != cluster
    assert {j["id"] for j in f.here.ask("/jobs?state=pending")["jobs"]} >= jobs
    f["box-2"].launch()
    reset_the_journal(f["box-3"])
    f.wait_voters(*VOTERS)
    assert_untouched(f, running)
    f.here.order(f"/jobs/{running}/cancel")


@scene("Back up")
def back_up(f: Fleet) -> Steps:
    jobs = {f.here.submit("true", requires={"cpus": 900}) for _ in range(3)}
    f.lead("box-1")
    done = yield
    assert "backup 1 in" in done.output, done.output
    # Restore from the backup after losing every voter.
    backup = f.here.home / "p2p-backup"
    f.wipe(*VOTERS)
    box = f["box-3"]
    box.shell(f"python -m p2p cluster restore {backup} --data-dir data/box-3")
    box.launch()
    wait_until(box.ready)
    assert {j["id"] for j in box.ask("/jobs?state=pending")["jobs"]} >= jobs
    f.wait_voters("box-3")


@scene("A full disk")
def a_full_disk(f: Fleet) -> Steps:
    done = yield
    assert "data/box-1/raft.db" in done.output


@scene("A job's log")
def a_jobs_log(f: Fleet) -> Steps:
    go = f["box-2"].home / "go"
    go.unlink(missing_ok=True)
    script = f'for n in 1 2 3 4 5 6; do echo "line $n"; done; while [ ! -e {go} ]; do sleep 0.1; done; echo last'
    job = f.here.submit("sh", "-c", script, requires={"node": "box-2", "cpus": 0.1})
    f.here.wait_for(job, "running")
    wait_until(lambda: b"line 6" in f.here.page(f"/jobs/{job}/logs"))
    # The job's node is killed and restarted while the log is followed.
    f.here.environment["JOB"] = job
    followed = f.here.home / "followed"
    restart = threading.Thread(target=_kill_and_start, args=(f["box-2"], followed, go))
    restart.start()
    yield _Redirected(f.here, followed)
    restart.join()
    assert followed.read_text() == "".join(f"line {n}\n" for n in range(2, 7)) + "last\n"
    assert f.here.wait_for(job, "completed")["attempt"] == 1


@dataclass
class _Redirected:
    """A host that writes the standard output of a block to a file."""

    box: Box
    file: Path

    def run(self, block: Block) -> Outcome:
        return self.box.run(replace(block, text=f"exec > {self.file}\n{block.text}"))


def _kill_and_start(box: Box, followed: Path, go: Path) -> None:
    wait_until(lambda: followed.exists() and "line 6" in followed.read_text())
    box.kill()
    box.launch()
    wait_until(box.ready)
    go.touch()


@scene("Memory limits")
def memory_limits(f: Fleet) -> Steps:
    f.lead("box-1")
    hog = "x = bytearray(200 << 20); __import__('time').sleep(600)"
    requires = {"node": "box-1", "cpus": 0.1, "memory_mb": 50}
    job = f.here.submit("python", "-c", hog, requires=requires, max_attempts=1)
    assert f.here.wait_for(job, "failed")["reason"] == "memory_limit"
    wait_until(lambda: job in (f.here.project / "logs/work_queue.log").read_text())
    done = yield
    assert "killed: used more than its memory limit of 50 MB" in done.output
    done = yield
    assert re.search(r"memory limits are enforced by (cgroups below|polling)", done.output)
    yield
    assert f.here.settings["work"]["memory_policy"] == "kill"
    f.quick()


@scene("Important settings")
def settings_that_matter(f: Fleet) -> Steps:
    yield
    assert f.here.settings["cluster"]["voter_target"] == 3
    f.quick()


@scene("Reading the log")
def reading_the_log(f: Fleet) -> Steps:
    f.lead("box-1" if f.leader.name != "box-1" else "box-2")
    f.wait_election_logged()
    done = yield
    assert " LEADER_ELECTED node=" in done.output
    assert " NODE_JOINED node=" in done.output
