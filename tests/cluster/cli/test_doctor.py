"""``p2pctl cluster doctor`` against real nodes with real faults: each is reported with a fix and the right exit
code."""

from __future__ import annotations

import json
import os
import re
import socket
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from p2p.cli import doctor as doctor_
from p2p.cli.doctor import asking
from tests.support.cli import Said
from tests.support.inside import p2pctl
from tests.support.nodes import ROOT, ClusterProcesses, NodeProcess, node_offering, wait_until
from tests.support.patience import HUNG
from tests.support.ports import free_port
from tests.support.terminals import OnTerminal

WELL, WRONG, USAGE = range(3)
TOKEN = "correct-horse-battery-staple-of-tests"  # for tests only


class Diagnosis:
    """The parsed output of `p2pctl cluster doctor`."""

    def __init__(self, said: Said) -> None:
        self.code, self.out, self.err = said.code, said.out, said.err
        self.told: dict[str, Any] = json.loads(self.out) if self.out.startswith("{") else {}

    def wrong(self, level: str = "problem") -> dict[tuple[str, str | None], dict[str, Any]]:
        found = [row for row in self.told["findings"] if row["level"] == level]
        assert all(row["says"] and row["fix"] for row in found)
        return {(row["check"], row["node"]): row for row in found}

    def says(self, check: str, node: str | None = None, level: str = "problem") -> str:
        """The message of this finding, which must exist."""
        found = self.wrong(level)
        assert (check, node) in found, (check, node, sorted(map(str, found)), self.told)
        return str(found[check, node]["says"])


def doctor(url: str, *flags: str, folder: Path | None = None, **environment: str) -> Diagnosis:
    return Diagnosis(p2pctl("cluster", "doctor", "--url", url, "--json", *flags, cwd=folder or ROOT, **environment))


@pytest.fixture(autouse=True)
def unhurried(monkeypatch: pytest.MonkeyPatch) -> None:
    """Raise the timeouts, so that a busy machine causes no false findings."""
    monkeypatch.setattr(doctor_, "MACHINE_SECONDS", HUNG)
    for name in ("CONNECT_SECONDS", "ANSWER_SECONDS", "WHOLE_SECONDS"):
        monkeypatch.setattr(asking, name, HUNG)


# -- tests with their own nodes ----------------------------------------------------------------------------------------


@pytest.mark.campaign("variants")
def test_closed_advertised_port_is_reported_but_advertise_none_is_not(tmp_path: Path) -> None:
    closed = free_port()
    with ClusterProcesses(tmp_path, 0, flags=["--no-populate"]) as cluster:
        first = cluster.make("n1")
        first.start()
        for name, address in (("shut", f"127.0.0.1:{closed}"), ("hidden", "none")):
            cluster.make(name, "--no-voter", "--peers", first.address, "--advertise", address).start(wait=False)
        cluster["hidden"].wait_ready()
        for name in ("shut", "hidden"):
            wait_until(lambda name=name: first.status()["peers"].get(name, {}).get("state") == "alive")
        seen = doctor(first.url)
    assert seen.code == WRONG
    assert f"at the address it advertises (127.0.0.1:{closed}) nothing is listening" in seen.says("address", "shut")
    assert "advertise" in seen.wrong()["address", "shut"]["fix"]
    assert not {key for key in seen.wrong() if key[1] == "hidden"}, seen.told


def test_full_disk_is_reported(tmp_path: Path) -> None:
    node = NodeProcess(
        tmp_path, ["--no-populate"], {"queue": {"min_free_disk_mb": 10**9}, "health": {"interval_seconds": 0.2}}
    )
    try:
        node.start()
        wait_until(lambda: node.request("GET", "/work_queue_status")[1]["alerts"])
        seen = doctor(node.url)
        assert seen.code == WRONG
        found = {key: row for key, row in seen.wrong().items() if key[0] == "disk"}
        assert len(found) == 1, seen.told
        assert "jobs are rejected" in next(iter(found.values()))["says"]
    finally:
        node.destroy()


def test_missing_gpu_driver_is_reported(tmp_path: Path) -> None:
    """NVML is replayed from a recording. The rest of the path to the report is real."""
    recording = tmp_path / "nvml.json"
    recording.write_text(json.dumps({"nvmlDeviceGetCount": {"error": 9, "text": "Driver Not Loaded"}}))
    with node_offering(tmp_path, {"cpus": 4, "memory_mb": 4_000, "fixture": "nvml.json"}) as node:
        seen = doctor(node.url)
        assert seen.says("gpus", "n1").endswith("NVML: Driver Not Loaded")
        assert seen.code == WRONG


@pytest.fixture(scope="module")
def healthy_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    """A healthy node. Tests must undo their changes to it."""
    with node_offering(tmp_path_factory.mktemp("box"), {"cpus": 4, "memory_mb": 4_000, "gpus": []}) as node:
        yield node


def test_terminal_output_fits_ends_with_problems_and_restores_the_cursor(healthy_node: NodeProcess) -> None:
    job = healthy_node.submit(command=["true"], requires={"gpus": 64})
    wait_until(lambda: "even when idle" in healthy_node.job(job).get("why_pending", ""))
    command = [sys.executable, "-m", "p2p", "cluster", "doctor", "--url", healthy_node.url]
    with OnTerminal(command, width=80, height=24, cwd=ROOT, env=dict(os.environ)) as seen:
        assert seen.end() == WRONG
        assert re.search("checking|querying", seen.raw), "a short step may not be shown"
        assert seen.raw.rfind("\x1b[?25h") >= seen.raw.rfind("\x1b[?25l"), "the cursor is shown again"
        shown = seen.raw.replace("\r", "").rstrip("\n").split("\n")
    assert len(shown) <= 24
    problem = next(at for at, line in enumerate(shown) if "PROBLEM" in line)
    assert all("warning" not in line for line in shown[problem:-1])
    assert "problem" in shown[-1]
    assert healthy_node.request("POST", f"/jobs/{job}/cancel")[0] == 200


def test_unplaceable_job_and_draining_node_are_reported(healthy_node: NodeProcess) -> None:
    job = healthy_node.submit(command=["true"], requires={"gpus": 64})
    assert healthy_node.request("POST", "/nodes/n1/drain", {"reason": "a new disk"})[0] == 200
    wait_until(lambda: ("workers", "n1") in doctor(healthy_node.url).wrong("warning"), every=0.2)
    seen = doctor(healthy_node.url)
    assert seen.says("workers", "n1", "warning") == "it is draining (a new disk): no new jobs start there"
    assert "all 1 are cordoned or drain" in seen.says("workers")
    healthy_node.request("POST", "/nodes/n1/undrain", {})
    wait_until(lambda: "even when idle" in healthy_node.job(job).get("why_pending", ""))
    seen = doctor(healthy_node.url)
    assert f"job {job} fits on no node" in seen.says("pending")
    assert seen.code == WRONG
    assert healthy_node.request("POST", f"/jobs/{job}/cancel")[0] == 200


def test_stopped_daemon_and_active_alert_are_reported(healthy_node: NodeProcess) -> None:
    assert healthy_node.request("POST", "/daemons/scheduler/stop", {})[0] == 200
    healthy_node.request(
        "POST", "/alerts", {"name": "night\x1b[2J", "message": "look\x07 here", "severity": "critical"}
    )
    healthy_node.request("POST", "/alerts", {"name": "night", "message": "look here", "severity": "critical"})
    seen = doctor(healthy_node.url)
    assert seen.says("daemons", "n1") == "its daemon scheduler was stopped"
    found = [row["says"] for key, row in seen.wrong().items() if key[0] == "alerts"]
    assert any("look here" in says for says in found)
    assert "\x1b" not in seen.out
    assert healthy_node.request("POST", "/daemons/scheduler/start", {})[0] == 200
    healthy_node.request("POST", "/alerts/clear", {"name": "night"})


# -- without a node ----------------------------------------------------------------------------------------------------


def test_without_a_node_doctor_suggests_starting_one(tmp_path: Path) -> None:
    seen = doctor(f"http://127.0.0.1:{free_port()}", folder=tmp_path)
    assert seen.code == WRONG
    assert "nothing listens on port" in seen.says("port")
    assert seen.wrong()["port", None]["fix"]
    assert doctor("ftp://nonsense/x", folder=tmp_path).code == USAGE


def test_killed_node_is_reported_with_its_last_log_line(tmp_path: Path) -> None:
    node = NodeProcess(tmp_path, ["--no-populate"], node_id="n1")
    try:
        node.start()
        node.kill()
        (tmp_path / "logs/p2p.log").write_text(
            "INFO fine\np2p_orchestrator: cannot start: the disk is on fire\x1b[31m\n"
        )
        seen = doctor(node.url, folder=tmp_path)
        assert "has exited, and no process uses its data directory" in seen.says("process", "n1")
        assert seen.says("log") == (
            "logs/p2p.log ends with: p2p_orchestrator: cannot start: the disk is on fire\\x1b[31m"
        )
        node.start()
        elsewhere = doctor(f"http://127.0.0.1:{free_port()}", folder=tmp_path)
        assert f"though a node runs here: n1 (process {node.process.pid if node.process else 0})" in elsewhere.says(
            "port"
        )
    finally:
        node.destroy()


@pytest.mark.parametrize("answers", [b"", b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nhi", b"220 mail ready\r\n"])
def test_port_used_by_another_program_is_reported(answers: bytes, tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:

        def serve() -> None:
            while True:
                try:
                    connection, _ = server.accept()
                except OSError:
                    return
                with connection:
                    connection.recv(1_000)
                    connection.sendall(answers)

        thread = threading.Thread(target=serve)
        thread.start()
        try:
            seen = doctor(f"http://127.0.0.1:{server.getsockname()[1]}", folder=tmp_path)
        finally:
            server.shutdown(socket.SHUT_RDWR)
            server.close()
            thread.join(10)
    assert seen.code == WRONG
    assert f"is used by another program: {Path('/proc/self/comm').read_text().strip()}" in seen.says("port")
    assert f"(process {os.getpid()})" in seen.says("port")


def test_invalid_settings_are_reported(tmp_path: Path) -> None:
    (tmp_path / "config").mkdir()
    (tmp_path / "config/cluster.yaml").write_text(yaml.safe_dump({"prot": 1}))
    seen = doctor(f"http://127.0.0.1:{free_port()}", folder=tmp_path)
    assert "unknown key `prot`" in seen.says("settings")


# -- a shared cluster, which starts last so that it does not run beside the other nodes --------------------------------


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    """Three healthy voters with a token."""
    folder = tmp_path_factory.mktemp("doctor")
    token = folder / "token"
    token.write_text(TOKEN)
    token.chmod(0o600)
    made = ClusterProcesses(folder, 3, flags=["--no-populate", "--auth-token-file", str(token), "--host", "127.0.0.1"])
    for node in made.all:
        node.token = TOKEN
    try:
        yield made.start(voters=3)
    finally:
        made.destroy()


def token_of(cluster: ClusterProcesses) -> str:
    return str(cluster.folder / "token")


def test_healthy_cluster_has_no_problems(cluster: ClusterProcesses) -> None:
    cluster.wait_voters(3)
    seen = doctor(cluster["n2"].url, "--token-file", token_of(cluster))
    assert (seen.code, seen.wrong()) == (WELL, {})
    well = {row["check"] for row in seen.told["findings"] if row["level"] == "ok"}
    assert {"alive", "address", "clock", "version", "token", "quorum", "voters", "leader", "daemons", "queue"} <= well
    text = p2pctl("cluster", "doctor", "--url", cluster["n2"].url, "--token-file", token_of(cluster))
    assert text.code == WELL
    assert TOKEN not in text.out + text.err
    assert "checks passed; queried" in text.out.splitlines()[-1]


def test_wrong_token_is_reported_although_local_reads_are_open(cluster: ClusterProcesses, tmp_path: Path) -> None:
    other = tmp_path / "other"
    other.write_text("not-the-token-of-this-cluster")
    other.chmod(0o600)
    seen = doctor(cluster["n1"].url, "--token-file", str(other))
    assert seen.code == WRONG
    assert seen.says("token", "n1") == "it rejects the given token"
    assert "not-the-token" not in seen.out


def test_token_file_readable_by_others_is_reported_with_a_fix(cluster: ClusterProcesses, tmp_path: Path) -> None:
    loose = tmp_path / "loose"
    loose.write_text(TOKEN)
    loose.chmod(0o644)
    seen = doctor(cluster["n1"].url, RINGRIFT_CLUSTER_AUTH_TOKEN_FILE=str(loose))
    assert seen.code == WRONG
    assert "can be read by others" in seen.says("token_file")
    assert seen.wrong()["token_file", None]["fix"] == f"chmod 600 {loose}"
    assert TOKEN not in seen.out
    nowhere = doctor(cluster["n1"].url, RINGRIFT_CLUSTER_AUTH_TOKEN_FILE=str(tmp_path / "nowhere"))
    assert "No such file" in nowhere.says("token_file")


def test_lost_quorum_is_reported(cluster: ClusterProcesses) -> None:
    cluster.wait_voters(3)
    try:
        cluster["n2"].kill()
        report = doctor(cluster["n1"].url, "--token-file", token_of(cluster))
        assert "losing one more voter" in report.says("quorum", level="warning")
        cluster["n3"].kill()
        seen = doctor(cluster["n1"].url, "--token-file", token_of(cluster))
        assert seen.code == WRONG
        assert "no quorum: 1 of 3 voters are up, and 2 are needed" in seen.says("quorum")

        def known() -> bool:
            last = doctor(cluster["n1"].url, "--token-file", token_of(cluster))
            told = last.wrong()
            return {("alive", "n2"), ("alive", "n3"), ("leader", None), ("quorum", None)} <= set(told)

        wait_until(known, every=0.5)
    finally:
        cluster.restore(3)


@pytest.mark.campaign("variants")
def test_frozen_node_is_distinguished_from_a_dead_one(
    cluster: ClusterProcesses, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("CONNECT_SECONDS", "ANSWER_SECONDS"):  # the first also limits the TLS handshake
        monkeypatch.setattr(asking, name, 1.5)
    cluster.wait_voters(3)
    follower = cluster.followers()[0]
    try:
        follower.freeze()
        asked = next(node for node in cluster.all if node is not follower)
        seen = doctor(asked.url, "--token-file", token_of(cluster))
        assert "accepts connections but does not respond" in seen.says("address", follower.node_id)
        frozen = doctor(follower.url, "--token-file", token_of(cluster))
        assert frozen.code == WRONG
        assert "does not respond" in frozen.says("port")
    finally:
        cluster.restore(3)


def test_one_node_with_another_token_is_named(cluster: ClusterProcesses, tmp_path: Path) -> None:
    cluster.wait_voters(3)
    node = cluster.followers()[0]
    mine = tmp_path / "mine"
    mine.write_text("somebody-changed-it-on-one-box")
    mine.chmod(0o600)
    at = node.flags.index("--auth-token-file") + 1
    right, node.flags[at] = node.flags[at], str(mine)
    asked = next(other for other in cluster.all if other is not node)
    try:
        node.kill()
        node.start(wait=False)

        def refused() -> bool:
            return ("token", node.node_id) in doctor(asked.url, "--token-file", token_of(cluster)).wrong()

        wait_until(refused, every=0.5)
    finally:
        node.flags[at] = right
        node.kill()
        node.start(wait=False)
        cluster.restore(3)
