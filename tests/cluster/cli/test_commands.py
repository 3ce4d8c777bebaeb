"""``p2pctl`` against real nodes: the effects, output and exit codes of its cluster commands."""

from __future__ import annotations

import json
import shutil
import signal
import socket
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.cli import DONE, REFUSED, UNKNOWN, UNREACHABLE, USAGE
from tests.support.inside import p2pctl
from tests.support.nodes import ClusterProcesses, NodeProcess, wait_until
from tests.support.patience import HUNG
from tests.support.ports import free_port


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    """Three voters and a node that never votes."""
    made = ClusterProcesses(tmp_path_factory.mktemp("cli"), 4, each={"n4": ["--no-voter"]})
    try:
        yield made.start(voters=3)
    finally:
        made.destroy()


@pytest.fixture
def three(cluster: ClusterProcesses) -> ClusterProcesses:
    cluster.wait_voters(3)
    return cluster


def names(told: dict[str, Any], key: str = "voters") -> list[str]:
    return [row["node"] for row in told[key]]


def test_the_voters_are_listed_through_any_node(three: ClusterProcesses) -> None:
    leader = three.leader()
    for node in three.all:
        told = p2pctl("cluster", "voters", "--json", via=node).json
        assert names(told) == ["n1", "n2", "n3"]
        assert [row["node"] for row in told["voters"] if row["leads"]] == [leader.node_id]
    lines = p2pctl("--url", three["n4"].url, "cluster", "voters", "list").out.splitlines()
    assert lines[0].split() == ["NODE", "ROLE", "STATE", "LAG", "HEARD", "DISK"]
    assert {tuple(line.split()[:3]) for line in lines[1:4]} == {
        (name, "leader" if name == leader.node_id else "voter", "alive") for name in ("n1", "n2", "n3")
    }
    assert lines[4].startswith("3 voters of 3 wanted; ")


def test_leader_command_shows_the_leader_its_term_and_its_age(three: ClusterProcesses) -> None:
    leader = three.leader()
    for node in three.all:
        told = p2pctl("cluster", "leader", "--json", via=node).json
        assert (told["leader"], told["term"]) == (leader.node_id, leader.status()["term"])
        assert 0 < told["seconds"] < 600
    assert p2pctl("cluster", "leader", via=leader).out.startswith(f"{leader.node_id} leads term ")


def test_status_lists_every_node(three: ClusterProcesses) -> None:
    three.wait_equal()

    def all_alive() -> dict[str, Any] | None:
        """Gossip suspects a node that has stalled for a second, until that node refutes it."""
        told = p2pctl("status", "--json", via=three["n4"]).json
        return told if all(row["state"] == "alive" for row in told["nodes"]) else None

    told = wait_until(all_alive)
    rows = {row["node"]: row for row in told["nodes"]}
    assert set(rows) == {"n1", "n2", "n3", "n4"}
    assert {row["state"] for row in rows.values()} == {"alive"}
    assert (rows["n4"]["role"], rows["n4"]["lag"]) == ("worker", None)
    assert all(rows[name]["lag"] is not None for name in ("n1", "n2", "n3"))
    assert told["leader"] == three.leader().node_id

    def without_warnings() -> list[str] | None:
        """A voter that is new, or has stalled, adds a warning until it has caught up."""
        lines = p2pctl("status", via=three["n4"]).out.splitlines()
        return lines if len(lines) == 7 else None

    lines = wait_until(without_warnings)
    assert lines[-2].startswith(f"{told['leader']} leads term ")
    assert lines[-1].startswith("queue: 0 in progress, ")


def test_transfer_moves_the_leadership(three: ClusterProcesses) -> None:
    before = three.leader()
    successor = three.followers()[0] if three.followers()[0].node_id != "n4" else three.followers()[1]
    told = p2pctl("cluster", "transfer", "--to", successor.node_id, "--json", via=three["n4"]).json
    assert told["leader"] == successor.node_id
    assert three.wait_voters(3) is successor
    told = p2pctl("cluster", "transfer", via=before)
    assert told.code == DONE
    assert three.wait_voters(3) is not successor
    p2pctl("cluster", "transfer", "--to", "n4", via=before).refused(REFUSED, "n4 is not a voter")


def test_leader_is_removed_from_the_voters_and_added_again(three: ClusterProcesses) -> None:
    leader = three.leader()
    told = p2pctl("cluster", "voters", "remove", leader.node_id, "--json", via=three["n4"]).json
    assert leader.node_id not in names(told)
    assert told["leader"] in names(told), "the command returns only after a new leader is elected"
    said = p2pctl("cluster", "voters", "list", via=three["n4"])
    assert "2 voters survive no more failures than 1" in said.out
    assert three.wait_voters(2) is not leader
    assert leader.node_id in names(p2pctl("cluster", "voters", "add", leader.node_id, "--json", via=leader).json)
    three.wait_voters(3)


def test_rejected_voter_change_prints_a_one_line_error(three: ClusterProcesses) -> None:
    node = three["n2"]
    p2pctl("cluster", "voters", "add", "nobody", via=node).refused(
        REFUSED, "there is no node 'nobody'", "p2pctl status"
    )
    p2pctl("cluster", "voters", "remove", "n4", via=node).refused(REFUSED, "n4 is not a voter")
    said = p2pctl("cluster", "voters", "remove", "n4", "--json", via=node)
    assert json.loads(said.out) == {
        "error": "n4 is not a voter",
        "hint": "list them with p2pctl status",
        "exit_code": 1,
    }


def test_without_a_majority_reads_are_stale_and_writes_are_rejected(three: ClusterProcesses) -> None:
    last = three.leader()
    others = [three[name] for name in ("n1", "n2", "n3") if three[name] is not last]
    job = last.submit(command=["true"], name="known before", requires={"gpus": 64})
    for node in others:
        node.freeze()
    try:
        wait_until(lambda: last.status()["leader_id"] is None)
        for words, shown in (
            (("jobs", "--search", "known"), job),
            (("job", job[:12]), "known before"),
            (("why", job), f"{job} is pending: "),
            (
                (
                    "jobs",
                    "failures",
                ),
                "no job has failed permanently",
            ),
            (
                (
                    "jobs",
                    "schedules",
                ),
                "there are no schedules",
            ),
        ):
            said = p2pctl(*words, via=last)
            assert (said.code, shown in said.out) == (DONE, True), said
            assert said.err.startswith("p2pctl: there is no leader now: this is a copy, "), said.err
            assert said.err.count("\n") == 1, "the warning is printed once"
        p2pctl("--timeout", 2, "cancel", job, via=last).refused(REFUSED, "there is no leader", "P2P_LEADER_FAILOVER.md")
        p2pctl("cluster", "leader", via=last).refused(REFUSED, "there is no leader now", "P2P_LEADER_FAILOVER.md")
        told = p2pctl("status", "--json", via=last).json
        assert (told["leader"], told["not_ready"]) == (None, "no leader")
        assert {row["node"] for row in told["nodes"]} == {"n1", "n2", "n3", "n4"}
        lost = " and ".join(sorted(node.node_id for node in others))
        alone = f"it reaches 1 of 3 voters, and needs 2: cannot reach {lost}"
        wait_until(lambda: f"{last.node_id} is cut off: {alone}" in p2pctl("status", via=last).out)
        p2pctl("cluster", "leader", via=last).refused(
            REFUSED, f"there is no leader now: {last.node_id} is in term ", alone
        )
        assert "no leader (term " in p2pctl("status", via=last).out
        assert p2pctl("--timeout", 1, "cluster", "voters", "remove", others[0].node_id, via=last).code in (
            REFUSED,
            UNKNOWN,
        )

        def missed() -> bool:
            """Whether n4, from which the restarted node learns the membership, has noticed the two frozen nodes."""
            rows = p2pctl("status", "--json", via=three["n4"]).json["nodes"]
            return {row["node"] for row in rows if row["state"] == "alive"} == {last.node_id, "n4"}

        wait_until(missed)
        last.kill()
        last.start(wait=False)
        wait_until(lambda: p2pctl("status", via=last).code == DONE)
        said = p2pctl("jobs", via=last)
        assert (job in said.out, "this is a copy, of unknown age" in said.err) == (True, True), (
            "the downtime is unknown, so the replica's age is unknown"
        )
        told = p2pctl("status", via=last).out
        rows = {line.split()[0]: line for line in told.splitlines()}
        assert not any(" alive " in rows[node.node_id] for node in others), "known from its journal, but not alive"
        assert "queue (a copy of unknown age): " in told
        assert "the queue is unhealthy: no leader is reachable" in told
    finally:
        for node in others:
            node.thaw()
    three.wait_voters(3)


# -- the command line --------------------------------------------------------------------------------------------------


def test_unreachable_node_is_exit_code_3() -> None:
    url = f"http://127.0.0.1:{free_port()}"
    for words in (["status"], ["cluster", "voters", "remove", "n1"], ["cluster", "transfer"]):
        p2pctl(*words, "--url", url).refused(UNREACHABLE, url, "scripts/p2p_orchestrator.py")
    p2pctl("cluster", "leader", P2P_URL=url).refused(UNREACHABLE, url)


@pytest.mark.parametrize(
    ("words", "code"),
    [
        (["cluster", "leader"], UNREACHABLE),
        (["cluster", "voters", "add", "n2"], UNKNOWN),
        (["cluster", "transfer"], UNKNOWN),
    ],
    ids=["read", "write", "another write"],
)
def test_node_disconnects_before_responding(words: list[str], code: int) -> None:
    """A read reports the node as unreachable. A write reports an unknown outcome."""
    with socket.create_server(("127.0.0.1", 0)) as server:

        def hang_up() -> None:
            connection, _ = server.accept()
            with connection:
                connection.recv(65_536)

        thread = threading.Thread(target=hang_up)
        thread.start()
        said = p2pctl(*words, "--url", f"http://127.0.0.1:{server.getsockname()[1]}")
        thread.join(10)
    said.refused(code, "may have been done" if code == UNKNOWN else "does not respond")


@pytest.mark.parametrize(
    "words",
    [
        [],
        ["cluster", "voters", "lst"],
        ["cluster", "voters", "add"],
        ["lead"],
        ["status", "--token", "secret"],
        ["cluster", "recover"],
        ["status", "--timeout", "0"],
        ["status", "--url", "ftp://x:1"],
        ["status", "--url", "http://127.0.0.1:port"],
        ["status", "--token-file", "/nowhere/token"],
    ],
    ids=" ".join,
)
def test_usage_error_is_exit_code_2(words: list[str]) -> None:
    assert p2pctl(*words).code == USAGE


def test_help_lists_the_exit_codes() -> None:
    said = p2pctl("--help-all")
    assert said.code == DONE
    assert "Common exit codes" in said.out


def test_the_token_comes_from_a_file_or_the_environment(tmp_path: Path) -> None:
    secret = "a-secret-that-is-only-for-the-tests"
    file = tmp_path / "token"
    file.write_text(secret)
    file.chmod(0o600)
    node = NodeProcess(tmp_path / "n1", ["--no-worker", "--no-populate", "--auth-token-file", str(file)])
    try:
        node.token = secret
        node.start()
        assert p2pctl("cluster", "voters", "list", via=node).code == DONE, "reads from the machine itself are open"
        order = ("cluster", "voters", "add", "n1")
        p2pctl(*order, via=node).refused(REFUSED, "--token-file", "RINGRIFT_CLUSTER_AUTH_TOKEN_FILE")
        for words, environment in (
            (["--token-file", file], {}),
            ([], {"RINGRIFT_CLUSTER_AUTH_TOKEN_FILE": str(file)}),
            ([], {"RINGRIFT_CLUSTER_AUTH_TOKEN": secret}),
        ):
            assert p2pctl(*order, *words, via=node, **environment).code == DONE
        said = p2pctl(*order, via=node, RINGRIFT_CLUSTER_AUTH_TOKEN="a-wrong-" + secret)
        said.refused(REFUSED)
        assert secret not in said.err
        file.chmod(0o644)
        p2pctl(*order, "--token-file", file, via=node).refused(USAGE, "chmod 600")
    finally:
        node.destroy()


# -- permanent loss of the majority ------------------------------------------------------------------------------------


@pytest.mark.campaign("variants")
def test_three_voters_restored_from_copies_log_how_to_recover(tmp_path: Path) -> None:
    """If every copy is started with --adopt, none of them is a voter."""
    with ClusterProcesses(tmp_path, 3) as cluster:
        cluster.start(voters=3)
        jobs = {node.submit(command=["true"], requires={"cpus": 900}) for node in cluster.all}
        cluster.wait_equal()
        old_cluster = cluster["n1"].status()["cluster_id"]
        for node in cluster.all:
            node.kill(signal.SIGTERM)
        for node in cluster.all:
            node.data = shutil.copytree(node.data, node.folder / "restored")
            node.start(wait=False)
            assert node.process is not None
            assert node.process.wait(HUNG) == 1
            assert f"p2pctl cluster recover --data-dir {node.data}" in node.log_text
        for node in cluster.all:
            node.flags.append("--adopt")
            node.start(wait=False)
        wait_until(lambda: all("no leader can be elected" in node.log_text for node in cluster.all))
        for node in cluster.all:
            node.kill(signal.SIGTERM)
            node.flags.remove("--adopt")
        last, *others = cluster.all
        recovery = p2pctl("cluster", "recover", "--data-dir", last.data, "--i-accept-data-loss", "--json").json
        assert (recovery["old_cluster"], recovery["others"]) == (old_cluster, ["n2", "n3"])
        assert recovery["committed_index"] <= recovery["last_index"]
        for node in others:
            shutil.rmtree(node.data)
        cluster.start(voters=3)
        assert set(cluster.wait_equal()) == jobs
        assert {node.status()["cluster_id"] for node in cluster.all} == {recovery["cluster"]} != {old_cluster}


@pytest.mark.campaign("variants")
def test_recover_rejects_unsuitable_data_directories(tmp_path: Path) -> None:
    p2pctl("cluster", "recover", "--data-dir", tmp_path).refused(USAGE, "there is no journal")
    with ClusterProcesses(tmp_path, 2, each={"n2": ["--no-voter"]}) as cluster:
        cluster.start(voters=1)
        flag, running = "--i-accept-data-loss", cluster["n1"]
        assert running.process is not None
        said = p2pctl("cluster", "recover", "--data-dir", running.data, flag)
        said.refused(REFUSED, f"process {running.process.pid}", "pkill")
        for node in cluster.all:
            node.kill(signal.SIGTERM)
        p2pctl("cluster", "recover", "--data-dir", running.data, "--node-id", "n9", flag).refused(USAGE, "n1")
        p2pctl("cluster", "recover", "--data-dir", cluster["n1"].data, flag).refused(REFUSED, "is the only voter")
        p2pctl("cluster", "recover", "--data-dir", cluster["n2"].data, flag).refused(REFUSED, "holds no copy")
        raft = cluster["n1"].data / "raft.db"
        raft.write_bytes(b"\0" * 100 + raft.read_bytes()[100:])
        p2pctl("cluster", "recover", "--data-dir", cluster["n1"].data, flag).refused(REFUSED, "nothing was changed")
        cluster["n1"].start(wait=False)
        assert cluster["n1"].process is not None
        assert cluster["n1"].process.wait(HUNG) == 1
