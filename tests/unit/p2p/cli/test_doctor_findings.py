"""The findings of `p2pctl cluster doctor` for one fault at a time in an otherwise healthy cluster."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from config.settings import ROOT
from coordination.findings import pending, received
from coordination.findings.finding import Finding, Level
from p2p.cli.doctor import judge_cluster, judge_gpus, judge_machine, judge_work, judged, reading, show, skipped_checks
from p2p.cli.doctor.facts import (
    ClockOffset,
    ClusterFacts,
    ConfinementFacts,
    ContactOutcome,
    DaemonFacts,
    DriftFacts,
    ExaminedMember,
    LoopFacts,
    PendingJob,
    PopulatorFacts,
    QueueFacts,
    SelfReport,
    Visit,
    VoterFacts,
    VotersFacts,
)
from p2p.cli.doctor.machine import DataDir, DiskVolume, MachineFacts, NodeProcess, NvidiaDriver, PortListener, TokenFile
from p2p.cli.output.status_rows import AlertRow, GpuRow

OK, WARNING, PROBLEM = Level.OK, Level.WARNING, Level.PROBLEM
NODES = ("n1", "n2", "n3")
LOOP = LoopFacts(running=True, since_turn=1.0, interval=10.0)
NO_LEADER = received.not_ready("no leader", "no_leader")


def report(node: str = "n1", **more: Any) -> SelfReport:
    usual: dict[str, Any] = {
        "node": node,
        "cluster": "c1",
        "leader": "n1",
        "term": 4,
        "voters": NODES,
        "version": "1.0",
        "uptime": 3_600.0,
        "clock": ClockOffset(ahead=0.01, margin=0.01),
        "disk_free_mb": 90_000,
        "loops": {"JobReaperLoop": LOOP},
        "daemons": {"job_reaper": DaemonFacts(state="running")},
    }
    return SelfReport(**usual | more)


def member(node: str, *, visit: Visit | None = None, says: dict[str, Any] | None = None, **more: Any) -> ExaminedMember:
    usual: dict[str, Any] = {
        "node": node,
        "state": "alive",
        "role": "leader" if node == "n1" else "follower",
        "address": f"{node}:8770",
        "last_seen_age": 0.1,
        "version": "1.0",
        "works": True,
        "network": {"round_trip_seconds": 0.001},
        "gpus": (GpuRow(uuid="GPU-1", model="A100", healthy=True),),
        "visit": visit
        or Visit(outcome=ContactOutcome.ANSWERED, report=report(**{"node": node} | (says or {})), token=True),
    }
    return ExaminedMember(**usual | more)


def cluster(*members: ExaminedMember, **more: Any) -> ClusterFacts:
    """Three healthy voters. Each of `members` replaces the voter of the same name or is added."""
    there = {node: member(node) for node in NODES} | {m.node: m for m in members}
    usual: dict[str, Any] = {
        "on_member": True,
        "asked": report("n1"),
        "members": tuple(there.values()),
        "token": True,
        "token_given": True,
        "voters": VotersFacts(
            voters=tuple(VoterFacts(node=n, state="alive", leads=n == "n1", lag=0, contact_age=0.1) for n in NODES),
            leader_for=900.0,
            sites={node: (node,) for node in NODES},
        ),
        "queue": QueueFacts(active_workers=3),
        "pending": (),
        "confinement": ConfinementFacts(is_on=True, members=2),
        "populator": PopulatorFacts(reasons={"selfplay": "8 of 8 in the queue"}),
        "drift": DriftFacts(),
        "elections": 1,
        "term_later": 4,
    }
    return ClusterFacts(**usual | more)


def machine(**more: Any) -> MachineFacts:
    usual: dict[str, Any] = {
        "local": True,
        "port": 8770,
        "python": (3, 11),
        "volumes": (DiskVolume(path="data/n1", free_mb=50_000, free_inodes=10**6),),
        "open_files": 65_536,
        "clock_synchronised": True,
    }
    return MachineFacts(**usual | more)


def only(findings: list[Finding], *checks: str) -> list[Finding]:
    """Return the findings that are not OK, and assert that they all come from `checks`."""
    wrong = [finding for finding in findings if finding.level is not OK]
    assert {finding.code for finding in wrong} <= set(checks), wrong
    return wrong


def gone(outcome: ContactOutcome, why: str = "why") -> Visit:
    return Visit(outcome=outcome, why=why)


def test_healthy_cluster_gets_an_ok_finding_for_every_check() -> None:
    findings = judged(machine(), cluster())
    assert only(findings) == []
    told = {finding.code for finding in findings}
    assert told == {
        *judge_cluster.CHECKS,
        *judge_work.CHECKS,
        *judge_machine.CHECKS,
        *judge_machine.UNREACHABLE_CHECKS,
    }
    assert all(finding.says for finding in findings)


def test_difference_in_configuration_is_one_warning_and_a_stale_file_is_information() -> None:
    differences = [
        {"alert": "voters_differ", "says": "on n2, files.copies is 3", "fix": "align them"},
        {"alert": None, "says": "on n3, jobs.yaml is not used", "fix": "none is needed"},
    ]
    alert = AlertRow(name="voters_differ", severity="warning", message="on n2, files.copies is 3", node="n1", age=1.0)
    drift = reading._drift({"differences": differences, "not_compared": ["n4"]})
    findings = judged(machine(), cluster(drift=drift, alerts=(alert,)))
    assert [finding.says for finding in only(findings, "configuration")] == [alert.message]
    assert [finding.level for finding in findings if finding.code == "configuration"] == [WARNING, OK, OK]


SICK = (GpuRow(uuid="GPU-9", model="H100", healthy=False, why="Xid 79: it has fallen off the bus"),)
CLUSTERS: dict[str, tuple[ClusterFacts, str, Level, str | None, str]] = {
    "confinement is off": (
        cluster(confinement=ConfinementFacts(is_on=False, members=1)),
        "confinement",
        WARNING,
        None,
        "members' jobs can read the cluster token",
    ),
    "dead": (
        cluster(member("w4", state="dead", role="worker", last_seen_age=300.0, visit=gone(ContactOutcome.REFUSED))),
        "alive",
        PROBLEM,
        "w4",
        "the node is down: no other node has heard from it for 5 min",
    ),
    "suspect": (cluster(member("n2", state="suspect")), "alive", WARNING, "n2", "suspected"),
    "stopped with a vote": (
        cluster(
            member("n2", state="left"), member("n4"), member("n5"), asked=report("n1", voters=(*NODES, "n4", "n5"))
        ),
        "alive",
        WARNING,
        "n2",
        "still has a vote",
    ),
    "port closed": (
        cluster(member("w4", role="worker", visit=gone(ContactOutcome.REFUSED, "Connection refused"))),
        "address",
        PROBLEM,
        "w4",
        "nothing is listening (Connection refused)",
    ),
    "port dropped": (
        cluster(member("w4", role="worker", visit=gone(ContactOutcome.SILENT))),
        "address",
        PROBLEM,
        "w4",
        "the connection times out",
    ),
    "port closed, from afar": (
        cluster(member("w4", role="worker", visit=gone(ContactOutcome.REFUSED)), on_member=False),
        "address",
        WARNING,
        "w4",
        "nothing is listening",
    ),
    "hangs": (
        cluster(member("w4", role="worker", visit=gone(ContactOutcome.HANGS))),
        "address",
        PROBLEM,
        "w4",
        "does not respond",
    ),
    "another program": (
        cluster(member("w4", role="worker", visit=gone(ContactOutcome.NOT_A_NODE))),
        "address",
        PROBLEM,
        "w4",
        "another program responds",
    ),
    "two nodes at one address": (
        cluster(member("w4", role="worker", says={"node": "n2"})),
        "address",
        PROBLEM,
        "w4",
        "n2 responds",
    ),
    "too many to visit": (cluster(not_visited=750), "address", WARNING, None, "750 nodes were not checked"),
    "clock far ahead": (
        cluster(member("n3", says={"clock": ClockOffset(ahead=90.0, margin=0.2)})),
        "clock",
        PROBLEM,
        "n3",
        "its clock is 90.0 s ahead of the others'; beyond 30 s",
    ),
    "clock a little behind": (
        cluster(member("n3", says={"clock": ClockOffset(ahead=-5.0, margin=0.1)})),
        "clock",
        WARNING,
        "n3",
        "its clock is 5.0 s behind the others'",
    ),
    "the clock here": (
        cluster(*(member(n, says={"clock": ClockOffset(ahead=-60.0, margin=0.1)}) for n in NODES)),
        "clock",
        WARNING,
        None,
        "this machine's clock is 60.0 s ahead of the others'",
    ),
    "version": (
        cluster(member("n2", says={"version": "0.9"})),
        "version",
        WARNING,
        None,
        "most have 1.0, n2 has 0.9",
    ),
    "other code under the same version": (
        cluster(*(member(n, code="bb" if n == "n2" else "aa") for n in NODES)),
        "version",
        WARNING,
        None,
        "run the same code, though they have the same version: most have aa, n2 has bb",
    ),
    "wrong token": (cluster(token=False), "token", PROBLEM, "n1", "rejects the given token"),
    "no token": (cluster(token=False, token_given=False), "token", WARNING, "n1", "requires a token"),
    "one node with another token": (
        cluster(member("n2", visit=Visit(outcome=ContactOutcome.ANSWERED, report=report("n2"), token=False))),
        "token",
        PROBLEM,
        "n2",
        "rejects the token that the other nodes accept",
    ),
    "another cluster": (
        cluster(member("w4", role="worker", says={"cluster": "c2"})),
        "cluster",
        PROBLEM,
        "w4",
        "another cluster (c2",
    ),
    "an even number of voters": (
        cluster(member("n4"), asked=report("n1", voters=(*NODES, "n4"))),
        "quorum",
        WARNING,
        None,
        "4 voters survive no more",
    ),
    "two nodes are left after a spot node vanished": (
        cluster(
            member("n3", state="dead", role="worker", spot=True, visit=gone(ContactOutcome.REFUSED)),
            asked=report("n1", voters=("n2",)),
        ),
        "quorum",
        WARNING,
        None,
        "the cluster depends on n2",
    ),
    "one voter of three members": (
        cluster(asked=report("n1", voters=("n1",))),
        "quorum",
        WARNING,
        None,
        "only n1 votes, of 3 nodes",
    ),
    "two sites": (
        cluster(voters=replace(cluster().voters, sites={"near n1": ("n1", "n2"), "home": ("n3",)})),
        "sites",
        WARNING,
        None,
        "losing the site near n1 stops the queue: it has 2 of 3 votes (n1, n2)",
    ),
    "lag": (
        cluster(voters=VotersFacts(voters=(VoterFacts(node="n2", state="alive", lag=7_000),), leader_for=99.0)),
        "voters",
        WARNING,
        "n2",
        "lacks 7000 entries",
    ),
    "another queue": (
        cluster(voters=VotersFacts(voters=(VoterFacts(node="n2", state="alive", diverged=True),))),
        "voters",
        PROBLEM,
        "n2",
        "queue differs",
    ),
    "lost entries": (
        cluster(voters=VotersFacts(voters=(VoterFacts(node="n2", state="alive", lost_entries=True),))),
        "voters",
        PROBLEM,
        "n2",
        "has lost entries",
    ),
    "an emptied disk": (
        cluster(voters=VotersFacts(voters=(VoterFacts(node="n2", state="another disk"),))),
        "voters",
        WARNING,
        "n2",
        "disk is lost",
    ),
    "a voter that is not fit": (
        cluster(voters=VotersFacts(voters=(VoterFacts(node="n2", state="alive", ready=False, lag=0),))),
        "voters",
        WARNING,
        "n2",
        "could not lead now",
    ),
    "no leader": (
        cluster(asked=report("n1", leader=None, not_ready=NO_LEADER)),
        "leader",
        PROBLEM,
        None,
        "no leader is known",
    ),
    "two leaders": (
        cluster(member("n3", says={"leader": "n3", "term": 5})),
        "leader",
        PROBLEM,
        None,
        "n1, n2 say n1 (term 4); n3 says n3 (term 5)",
    ),
    "far": (cluster(member("n2", network={"round_trip_seconds": 0.2})), "network", WARNING, None, "n2 (200 ms)"),
    "slow": (cluster(member("n2", network={"upload_mbps": 5.0})), "network", WARNING, None, "n2 (5 Mbit/s)"),
    "an election now": (cluster(term_later=6), "leader_changes", WARNING, None, "from 4 to 6"),
    "elections": (cluster(elections=9), "leader_changes", WARNING, None, "9 leaders were elected within ten minutes"),
    "waiting": (
        cluster(
            asked=report(
                "n1",
                cluster=None,
                leader=None,
                not_ready=received.not_ready("waiting: box-2: it refuses this node's token", "wrong_token"),
            )
        ),
        "ready",
        PROBLEM,
        "n1",
        "it is waiting to join a cluster: box-2",
    ),
    "its disk is full": (
        cluster(asked=report("n1", not_ready=received.not_ready("its disk is full", "disk"))),
        "ready",
        PROBLEM,
        "n1",
        "disk is full",
    ),
    "daemon failed": (
        cluster(member("n2", says={"daemons": {"scheduler": DaemonFacts(state="failed", last_error="OSError: no")}})),
        "daemons",
        PROBLEM,
        "n2",
        "its daemon scheduler has failed: OSError: no",
    ),
    "daemon in backoff": (
        cluster(member("n2", says={"daemons": {"scheduler": DaemonFacts(state="backoff")}})),
        "daemons",
        WARNING,
        "n2",
        "is started again soon",
    ),
    "daemon stopped": (
        cluster(member("n2", says={"daemons": {"scheduler": DaemonFacts(state="stopped")}})),
        "daemons",
        PROBLEM,
        "n2",
        "was stopped",
    ),
    "dead loop": (
        cluster(member("n2", says={"loops": {"L": replace(LOOP, running=False)}})),
        "daemons",
        PROBLEM,
        "n2",
        "l does not run",
    ),
    "stuck loop": (
        cluster(member("n2", says={"loops": {"L": replace(LOOP, since_turn=600.0)}})),
        "daemons",
        PROBLEM,
        "n2",
        "l is stuck: its last iteration started 10 min ago",
    ),
    "failing loop": (
        cluster(
            member("n2", says={"loops": {"L": replace(LOOP, errors=40, since_error=2.0, last_error="Refused: no")}})
        ),
        "daemons",
        WARNING,
        "n2",
        "fails repeatedly (40 iterations); last error: Refused: no",
    ),
    "disk by its alert": (
        cluster(alerts=(AlertRow(name="disk_low", severity="warning", message="90 MB free", node="n2"),)),
        "disk",
        PROBLEM,
        "n2",
        "90 MB free",
    ),
    "disk by free space": (
        cluster(member("n2", says={"disk_free_mb": 100})),
        "disk",
        PROBLEM,
        "n2",
        "100 MB are free",
    ),
    "disk huge": (cluster(member("n2", says={"disk_free_mb": 500 << 20})), "disk", WARNING, "n2", "500 TB free"),
    "disk soon": (cluster(member("n2", says={"disk_free_mb": 700})), "disk", WARNING, "n2", "700 MB are free"),
    "no workers, work waits": (
        cluster(*(member(n, works=False) for n in NODES), queue=QueueFacts(pending=3)),
        "workers",
        PROBLEM,
        None,
        "no live node offers resources",
    ),
    "no workers, nothing waits": (
        cluster(*(member(n, works=False) for n in NODES), queue=QueueFacts()),
        "workers",
        WARNING,
        None,
        "there is no worker",
    ),
    "no worker claims": (cluster(queue=QueueFacts(pending=1)), "workers", PROBLEM, None, "no worker requests jobs"),
    "drains": (
        cluster(member("n2", draining=True, mark_reason="a new disk")),
        "workers",
        WARNING,
        "n2",
        "it is draining (a new disk)",
    ),
    "cordoned": (cluster(member("n2", cordoned=True)), "workers", WARNING, "n2", "it is cordoned: no new jobs"),
    "unhealthy GPU": (
        cluster(member("n2", gpus=SICK)),
        "gpus",
        PROBLEM,
        "n2",
        "its GPU GPU-9 (H100) is not offered: Xid 79",
    ),
    "driver missing": (
        cluster(member("n2", gpu_error="NVML: Driver Not Loaded")),
        "gpus",
        PROBLEM,
        "n2",
        "NVML: Driver Not Loaded",
    ),
    "a job that fits nowhere": (
        cluster(
            pending=(
                PendingJob(
                    id="j1", why=pending.reason(pending.FITS_NOWHERE, "fits nowhere", details=["needs 64 GPUs"])
                ),
                PendingJob(
                    id="j2", why=pending.reason(pending.FITS_NOWHERE, "fits nowhere", details=["needs 64 GPUs"])
                ),
                PendingJob(id="j3", why=pending.reason(pending.BUSY, "waits for resources: needs 1 GPU, whole")),
            )
        ),
        "pending",
        PROBLEM,
        None,
        "2 jobs (such as j1) fit on no node: needs 64",
    ),
    "unhealthy queue": (
        cluster(
            queue=QueueFacts(
                active_workers=3, healthy=False, message="9 of 10 jobs failed", breaches=("failure_rate",)
            ),
            alerts=(AlertRow(name="failure_rate", severity="warning", message="9 of 10"),),
        ),
        "queue",
        PROBLEM,
        None,
        "the queue is unhealthy: 9 of 10 jobs failed",
    ),
    "stalled jobs": (
        cluster(queue=QueueFacts(active_workers=3, stalled=2)),
        "queue",
        WARNING,
        None,
        "2 jobs show no activity",
    ),
    "stale queue data": (
        cluster(queue=QueueFacts(active_workers=3, consistency="stale", age=90.0)),
        "queue",
        WARNING,
        None,
        "is 90 s old",
    ),
    "no queue": (cluster(queue=None), "queue", PROBLEM, None, "cannot read the queue"),
    "an alert": (
        cluster(alerts=(AlertRow(name="night", severity="warning", message="look", node="n3", age=7_300.0),)),
        "alerts",
        WARNING,
        "n3",
        "alert night is active, for 2 h: look",
    ),
    "a critical alert": (
        cluster(alerts=(AlertRow(name="diverged", severity="critical", message="copies differ"),)),
        "alerts",
        PROBLEM,
        None,
        "alert diverged is active: copies differ",
    ),
    "no response": (cluster(unanswered=("/jobs",)), "answers", WARNING, "n1", "it did not respond to /jobs"),
}


@pytest.mark.parametrize("case", CLUSTERS)
def test_single_cluster_fault_gives_exactly_one_finding(case: str) -> None:
    facts, check, level, node, words = CLUSTERS[case]
    (finding,) = only(judged(machine(), facts), check)
    assert (finding.code, finding.level, finding.node) == (check, level, node)
    assert words in finding.says
    assert finding.fix
    assert "\n" not in finding.says + finding.fix


def test_without_a_majority_the_voters_that_are_missing_are_named() -> None:
    lost = [member(n, state="dead", visit=gone(ContactOutcome.REFUSED)) for n in ("n2", "n3")]
    findings = only(
        judged(machine(), cluster(*lost, asked=report("n1", leader=None, not_ready=NO_LEADER), pending=None)),
        "alive", "quorum", "leader",
    )  # fmt: skip
    quorum = next(finding for finding in findings if finding.code == "quorum")
    assert quorum.level is PROBLEM
    assert quorum.says == "no quorum: 1 of 3 voters are up, and 2 are needed; down: n2 (dead), n3 (dead)"


def test_dead_node_is_not_reported_again_as_a_problem_of_the_queue() -> None:
    sick = QueueFacts(active_workers=2, healthy=False, message="node n2 is dead", breaches=("node_dead:n2",))
    findings = judged(machine(), cluster(member("n2", state="dead"), queue=sick))
    assert [finding.code for finding in findings if finding.level is PROBLEM] == ["alive"]


def test_unreachable_voter_does_not_count_even_if_gossip_lists_it_alive() -> None:
    facts = cluster(*(member(n, visit=gone(ContactOutcome.REFUSED)) for n in ("n2", "n3")))
    assert [f.level for f in judge_cluster.quorum(facts) or []] == [PROBLEM]
    far = replace(facts, on_member=False)
    assert judge_cluster.quorum(far) == [], "a machine outside the cluster may be unable to reach the members"


def test_lost_voter_is_a_warning_with_three_voters_but_not_with_five() -> None:
    three = cluster(member("n3", state="dead", visit=gone(ContactOutcome.REFUSED)))
    (finding,) = judge_cluster.quorum(three) or []
    assert (finding.level, "losing one more voter stops the queue" in finding.says) == (WARNING, True)
    five = cluster(*(member(n) for n in ("n4", "n5")), asked=report("n1", voters=(*NODES, "n4", "n5")))
    assert judge_cluster.quorum(replace(five, members=(*five.members[:-1], member("n5", state="dead")))) == []


def test_rejected_node_is_reported_with_the_reason_and_not_as_stopped() -> None:
    why = "node n3 cannot join: its clock is 300 s behind that of n1. Set it there: sudo timedatectl set-ntp true"
    refused = AlertRow(name="node_refused:n3", severity="warning", message=why, node="n1")
    (finding,) = (
        judge_cluster.alive(replace(cluster(member("n3", state="left", role="follower")), alerts=(refused,))) or []
    )
    assert (finding.level, finding.node) == (PROBLEM, "n3")
    assert "its clock is 300 s behind" in finding.says and finding.fix.endswith("set-ntp true")


def test_laptop_that_reaches_no_other_member_gets_one_warning() -> None:
    facts = cluster(*(member(n, visit=gone(ContactOutcome.SILENT)) for n in ("n2", "n3")), on_member=False)
    (finding,) = judge_cluster.address(facts)
    assert (finding.level, finding.node) == (WARNING, None)
    assert "none of the 2 other nodes" in finding.says


@pytest.mark.parametrize(
    ("state", "outcome", "fix"),
    [
        ("alive", ContactOutcome.REFUSED, "advertise"),
        (
            "suspect",
            ContactOutcome.REFUSED,
            "advertise",
        ),  # a node that advertises a closed port is suspected repeatedly
        ("suspect", ContactOutcome.SILENT, "The node is down"),
        ("alive", ContactOutcome.SILENT, "open the port"),
        ("suspect", ContactOutcome.HANGS, "The node hangs"),
    ],
)
def test_fix_for_an_address_depends_on_the_connection_outcome(state: str, outcome: ContactOutcome, fix: str) -> None:
    (finding,) = judge_cluster.address(cluster(member("n2"), member("n3", state=state, visit=gone(outcome))))
    assert finding.fix is not None and fix in finding.fix


def test_check_without_data_is_not_reported_as_ok() -> None:
    facts = cluster(voters=None, pending=None, elections=None, term_later=None, token=None)
    told = {finding.code for finding in judged(machine(), facts)}
    assert not told & {"voters", "pending", "leader_changes", "token"}


def test_clock_skew_is_reported_only_beyond_the_measurement_error() -> None:
    unsure = cluster(member("n3", says={"clock": ClockOffset(ahead=3.0, margin=1.5)}))
    assert judge_cluster.clock(unsure) == []
    assert judge_cluster.clock(
        replace(unsure, members=(member("n3", says={"clock": ClockOffset(ahead=3.0, margin=0.5)}),))
    )


TOKEN = TokenFile(
    path="config/token",
    from_="--token-file",
    trouble="auth token file config/token can be read by others",
    is_readable_by_others=True,
)
MACHINES: dict[str, tuple[MachineFacts, Visit | None, str, Level, str, str]] = {
    "nothing runs": (
        machine(),
        gone(ContactOutcome.REFUSED),
        "port",
        PROBLEM,
        "nothing listens on port 8770",
        "nohup python",
    ),
    "another folder's node": (
        machine(processes=(NodeProcess(pid=7, command="python p2p_orchestrator.py --port 9000"),)),
        gone(ContactOutcome.REFUSED),
        "port",
        PROBLEM,
        "a node runs on this machine: process 7",
        "--port 9000",
    ),
    "a dead node beside a running one": (
        machine(processes=(NodeProcess(pid=7, command="python p2p_orchestrator.py --port 9000"),)),
        gone(ContactOutcome.REFUSED),
        "port",
        PROBLEM,
        "nothing listens",
        "p2pctl node start",
    ),
    "a node that does not listen there": (
        machine(data_dirs=(DataDir(path="data/n1", node="n1", held=True, pid=7),)),
        gone(ContactOutcome.REFUSED),
        "port",
        PROBLEM,
        "though a node runs here: n1 (process 7)",
        "--url",
    ),
    "a node at another address": (
        machine(listener=PortListener(pid=7, process="python", is_node=True)),
        gone(ContactOutcome.REFUSED),
        "port",
        PROBLEM,
        "not at the requested address",
        "--url",
    ),
    "taken": (
        machine(listener=PortListener(pid=8, process="nginx", is_node=False)),
        gone(ContactOutcome.NOT_A_NODE),
        "port",
        PROBLEM,
        "used by another program: nginx (process 8)",
        "--port",
    ),
    "taken by another user's": (
        machine(listener=PortListener(pid=None, process=None, is_node=False)),
        gone(ContactOutcome.NOT_A_NODE),
        "port",
        PROBLEM,
        "a process of another user",
        "--port",
    ),
    "hangs": (
        machine(listener=PortListener(pid=7, process="python", is_node=True)),
        gone(ContactOutcome.HANGS),
        "port",
        PROBLEM,
        "does not respond on it",
        "The node hangs",
    ),
    "far away": (
        machine(local=False),
        gone(ContactOutcome.SILENT),
        "port",
        PROBLEM,
        "the machine is down",
        "Ports",
    ),
    "token is missing or rejected": (
        machine(local=False),
        Visit(outcome=ContactOutcome.ANSWERED, token=False),
        "token",
        PROBLEM,
        "token is missing or rejected",
        "--token-file",
    ),
    "settings": (machine(settings_trouble="port: is wrong"), None, "settings", PROBLEM, "port: is wrong", "example"),
    "token file": (
        machine(token=TOKEN),
        None,
        "token_file",
        PROBLEM,
        "can be read by others",
        "chmod 600 config/token",
    ),
    "disk": (
        machine(volumes=(DiskVolume(path="data", free_mb=9, free_inodes=None),)),
        None,
        "local_disk",
        PROBLEM,
        "9 MB are free at data",
        "A full disk",
    ),
    "disk soon": (
        machine(volumes=(DiskVolume(path="data", free_mb=900, free_inodes=None),)),
        None,
        "local_disk",
        WARNING,
        "only 900 MB are free",
        "A full disk",
    ),
    "inodes": (
        machine(volumes=(DiskVolume(path="data", free_mb=90_000, free_inodes=12),)),
        None,
        "local_disk",
        PROBLEM,
        "12 inodes",
        "A full disk",
    ),
    "NVML": (
        machine(driver=NvidiaDriver(on_bus=1, loaded=True, tool=True, nvml="Driver/library version mismatch")),
        None,
        "gpu_driver",
        PROBLEM,
        "Driver/library version mismatch",
        "NVML does not respond",
    ),
    "no driver": (
        machine(driver=NvidiaDriver(on_bus=2, nvml="there is no NVIDIA driver on this machine")),
        None,
        "gpu_driver",
        WARNING,
        "2 NVIDIA GPUs are in this machine, and no driver",
        "install or load",
    ),
    "nvidia-smi alone": (
        machine(driver=NvidiaDriver(tool=True, nvml="there is no NVIDIA driver on this machine")),
        None,
        "gpu_driver",
        WARNING,
        "nvidia-smi is installed, and no driver is loaded",
        "NVML",
    ),
    "few files": (machine(open_files=256), None, "open_files", WARNING, "could open 256 files", "ulimit -n"),
    "creating files will soon fail": (
        machine(processes=(NodeProcess(pid=7, command="x", open_files=1_000, open_files_limit=1_024),)),
        None,
        "open_files",
        PROBLEM,
        "has 1000 files open and may have 1024",
        "ulimit -n",
    ),
    "clock": (
        machine(clock_synchronised=False),
        None,
        "ntp",
        WARNING,
        "clock is not synchronised: NTP is off",
        "set-ntp",
    ),
    "ptrace": (
        machine(ptrace_scope=1, processes=(NodeProcess(pid=7, command="x", may_trace=False),)),
        None,
        "ptrace",
        WARNING,
        "never restarts",
        "sysctl kernel.yama.ptrace_scope=0",
    ),
    "python": (machine(python=(3, 10)), None, "python", PROBLEM, "Python 3.10", "scripts/setup"),
}


@pytest.mark.parametrize("case", MACHINES)
def test_single_machine_fault_gives_exactly_one_finding(case: str) -> None:
    facts, asked, check, level, words, fix = MACHINES[case]
    (finding,) = only(judged(facts, asked if asked is not None else cluster()), check)
    assert (finding.code, finding.level) == (check, level)
    assert words in finding.says
    assert fix in finding.fix


def test_stopped_node_is_reported_with_the_end_of_its_log() -> None:
    facts = machine(
        data_dirs=(
            DataDir(path="data/n1", node="n1", held=False, pid=7),
            DataDir(path="data/n2", node="n2", held=None, pid=None),
        ),
        log_path="logs/p2p.log",
        log=(
            "2026 INFO p2p listens",
            "Traceback (most recent call last):",
            "  File x",
            "OSError: disk on fire",
            "ended",
        ),
    )
    findings = only(judged(facts, gone(ContactOutcome.REFUSED)), "port", "process", "log")
    said_of = {(finding.code, finding.node): finding for finding in findings}
    assert said_of["log", None].says == "logs/p2p.log ends with: OSError: disk on fire"
    assert said_of["process", "n1"].level is PROBLEM
    assert said_of["process", "n2"].level is WARNING
    assert only(judged(facts, cluster())) == [], "an old log is irrelevant if a node responds"


def test_unhealthy_gpu_is_not_expected_to_become_free() -> None:
    gpu = {"node": "n1", "index": 0, "uuid": "GPU-a", "state": "unhealthy", "why": "it is lost", "jobs": []}
    (finding,) = [found for found in judge_gpus.findings([gpu], [], []) if found.node]
    assert "An unhealthy GPU" in finding.fix


def test_client_machine_skips_the_checks_for_node_hosts() -> None:
    findings = judged(machine(local=False), cluster(on_member=False))
    assert not {finding.code for finding in findings} & judge_machine.LOCAL_ONLY


def test_findings_are_sorted_by_severity() -> None:
    levels = [finding.level for finding in judged(None, cluster(elections=9))]
    assert levels == sorted(levels, key=[PROBLEM, WARNING, OK].index)
    assert levels[0] is PROBLEM


SOURCES = sorted((ROOT / "p2p/cli/doctor").glob("*.py"))


def test_every_section_that_a_fix_names_exists() -> None:
    pages = {
        name: (ROOT / "docs/runbooks" / page).read_text(encoding="utf-8")
        for name, page in vars(__import__("p2p.cli.doctor.findings", fromlist=["x"])).items()
        if isinstance(page, str) and page.endswith(".md")
    }
    named = set()
    for source in SOURCES:
        text = source.read_text(encoding="utf-8")
        named |= set(re.findall(r"see\((\w+), [\"']([^\"']+)[\"']\)", text))
        named |= {
            ("DAEMONS", section)
            for pair in re.findall(r'DAEMONS, "([^"]+)" if .* else "([^"]+)"', text)
            for section in pair
        }
    named |= {("OPERATIONS", section) for section in judge_cluster._CANNOT_JOIN.values()}
    assert len(named) > 15
    for page, section in named:
        assert re.search(rf"^#+ {re.escape(section)}$", pages[page], re.MULTILINE), (page, section)


def test_every_command_that_a_fix_names_exists() -> None:
    from p2p.cli.app import COMMANDS

    named: set[str] = set()
    for source in SOURCES:
        code = "".join(re.findall(r'"[^"\n]*"', source.read_text(encoding="utf-8")))
        named |= set(re.findall(r"p2pctl (?:(?:cluster|jobs|nodes) (?=[a-z]))?([a-z][a-z-]+)", code))
    assert {"voters", "doctor"} <= named
    assert named <= set(COMMANDS), named - set(COMMANDS)


JUDGES: dict[str, Callable[[ClusterFacts], Any]] = {
    name: judge for name, (judge, _) in {**judge_cluster.CHECKS, **judge_work.CHECKS}.items()
}


@pytest.mark.parametrize("check", JUDGES)
def test_minimal_report_breaks_no_check(check: str) -> None:
    bare = ClusterFacts(on_member=False, asked=SelfReport(node="?"))
    for finding in JUDGES[check](bare) or []:
        assert finding.says


def test_paths_of_the_project_that_fixes_name_exist() -> None:
    for source in SOURCES:
        for path in re.findall(r"(?:docs|config)/[\w./-]+\.(?:md|example\.yaml)", source.read_text(encoding="utf-8")):
            assert (ROOT / Path(path)).exists(), path


@pytest.mark.parametrize("local", [machine(), machine(local=False), None])
@pytest.mark.parametrize("facts", [cluster(voters=None, pending=None), None])
def test_every_check_has_a_finding_or_is_named_as_skipped(local, facts) -> None:
    checks = {*judge_cluster.CHECKS, *judge_work.CHECKS, *judge_machine.CHECKS, *judge_machine.UNREACHABLE_CHECKS}
    skipped = skipped_checks(local, facts)
    assert skipped.keys() == checks - {finding.code for finding in judged(local, facts)}
    first = show.lines({"findings": [], "skipped": skipped, "asked": "n1", "seconds": 1})[0]
    assert first.startswith("skipped") and "voters" in first
