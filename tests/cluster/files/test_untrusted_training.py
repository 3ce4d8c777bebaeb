"""The promise on untrusted nodes: their results are stored on trusted nodes, and they get no other job's files."""

from __future__ import annotations

import shutil
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from p2p.transfer.sending.scan import scan
from tests.support.inside import p2pctl
from tests.support.nodes import QUICK, NodeProcess, wait_until
from tests.support.secured import log_of, secured_node
from tests.support.untrusted_nodes import untrusted_node
from tests.support.windows import check_two_starts

SETTINGS = {**QUICK, "queue": {"lease_seconds": 4, "heartbeat_seconds": 0.5}, "health": {"interval_seconds": 0.5}}
# The first attempt saves one step and waits. The next one continues from there.
TRAINING = """
import os, pathlib, time
state = pathlib.Path("out/last.ckpt")
steps = state.read_text() if state.exists() else ""
state.parent.mkdir(exist_ok=True)
state.write_text(steps + pathlib.Path("data").read_text())
print("trained on", os.environ["P2P_NODE_ID"], "with", len(os.environ["KEY"]), flush=True)
time.sleep(0 if steps else 600)
"""


class Site:
    """One trusted node, which runs no jobs, and two untrusted ones."""

    def __init__(self, folder: Path, running: ExitStack) -> None:
        self.folder, self._running = folder, running
        (folder / "own").mkdir()
        self.own = secured_node(folder / "own", **SETTINGS)
        self.own.flags.append("--no-worker")
        running.enter_context(self.own)
        self.rented: dict[str, NodeProcess] = {}

    def rent(self, count: int) -> list[NodeProcess]:
        """Starts untrusted nodes until this many run."""
        while len(alive := [node for node in self.rented.values() if node.running]) < count:
            name = f"rented{len(self.rented)}"
            self.rented[name] = self._running.enter_context(
                untrusted_node(self.own, self.folder / name, name, **SETTINGS)
            )
            self.p2pctl("jobs", "secrets", "release", "--shared", "--node", name)
        return alive

    def p2pctl(self, *words: str | Path) -> str:
        access = {"P2P_TLS_CA": self.own.settings["tls_ca"], "P2P_TOKEN": self.own.token}
        said = p2pctl(*words, via=self.own, **access)
        assert said.code == 0, said.err
        return said.out.strip()


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with ExitStack() as running:
        yield Site(tmp_path_factory.mktemp("site"), running)


def trees_on(node: NodeProcess) -> set[str]:
    return {file.name.partition(".")[0] for file in (node.data / "files/trees").iterdir()}


def test_training_survives_a_power_cut_and_resumes_on_another_untrusted_node(site: Site, tmp_path: Path) -> None:
    own, nodes, code = site.own, site.rent(2), tmp_path / "code"
    code.mkdir()
    (code / "train.py").write_text(TRAINING)
    (tmp_path / "data").write_text("step;")
    (tmp_path / "private").write_text("of another job")
    site.p2pctl("files", "put", tmp_path / "data", "data")
    site.p2pctl("files", "put", tmp_path / "private", "private", "--copies=-1")
    assert own.request("POST", "/secrets/KEY?shared=1", {"value": "0123456789"})[0] == 200
    options = ("--working-dir", code, "--input", "data:data", "--output", "out", "--secret", "KEY")
    job = site.p2pctl("submit", *options, "--", sys.executable, "train.py")

    first = site.rented[wait_until(lambda: (record := own.job(job))["snapshot"] and record["worker"])]
    private = own.request("GET", "/files/private")[1]["versions"][0]
    assert all(private["root"] not in trees_on(node) for node in nodes) and private["nodes"] == ["n1"]
    (second,) = (node for node in nodes if node is not first)
    assert not trees_on(second)
    first.destroy()
    shutil.rmtree(first.data, ignore_errors=True)

    record = own.wait_for(job, "completed", "failed")
    assert (record["state"], record["worker"], record["attempt"]) == ("completed", second.node_id, 2), record["error"]
    (about_trust,) = (warning for warning in record["warnings"] if "only on" in warning or "untrusted" in warning)
    assert about_trust.startswith("attempt 2 is confined")
    site.p2pctl("nodes", "drain", second.node_id, "--remove")
    second.destroy()
    site.p2pctl("fetch", job, tmp_path / "home")
    assert (tmp_path / "home/out/last.ckpt").read_text() == "step;step;"
    assert log_of(own, job) == f"trained on {second.node_id} with 10\n"
    assert own.request("GET", "/missing-files")[1]["missing"] == []
    assert own.status()["loops"]["FileCopiesLoop"]["stats"]["copies_refused"] == 0


@pytest.mark.campaign("variants")
def test_run_resumes_from_a_checkpoint_above_its_start_and_its_deletions_come_back(
    site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    own, top = site.own, tmp_path / "project"
    site.rent(2)
    (top / "src").mkdir(parents=True)
    (top / "shard").write_text("step;")
    (top / "src/train.sh").write_text("cd ..; test -e last.ckpt && exec rm old; mv shard last.ckpt; exec sleep 600")
    (top / "old").touch()
    written_ns = (top / "shard").stat().st_mtime_ns
    job = site.p2pctl("run", "-d", "--working-dir", top, "--cwd", "src", "--", "sh", "train.sh")

    first = site.rented[wait_until(lambda: (record := own.job(job))["snapshot"] and record["worker"])]
    first.destroy()
    assert own.wait_for(job, "completed", "failed")["attempt"] == 2
    site.p2pctl("run", "--attach", job)
    assert sorted(path.name for path in top.iterdir()) == ["last.ckpt", "src"]
    assert (top / "last.ckpt").stat().st_mtime_ns == written_ns


@pytest.mark.campaign("variants")
def test_gang_runs_on_untrusted_nodes_and_its_results_outlast_the_leaders_restart(site: Site, tmp_path: Path) -> None:
    site.rent(2)
    own, go = site.own, tmp_path / "go"
    script = f'echo $RANK > "$P2P_OUTPUT_DIR/rank$RANK"; until test -e {go}; do sleep 0.1; done'
    job = own.submit(command=["sh", "-c", script], nodes=2, requires={"cpus": 0.1})
    wait_until(lambda: own.job(job)["snapshot"])
    own.kill()  # the new leader knows of no deposit, and the members offer their snapshots again
    own.start()
    go.touch()

    record = own.wait_for(job, "completed", "failed")
    assert (record["state"], record["attempt"]) == ("completed", 1), record["error"]
    assert {output["root"] for output in record["outputs"]} <= trees_on(own)
    site.p2pctl("fetch", job, tmp_path / "home")
    assert {file.read_text() for file in (tmp_path / "home").rglob("rank?")} == {"0\n", "1\n"}


@pytest.mark.campaign("variants")
def test_untrusted_node_fetches_a_window(site: Site, tmp_path: Path) -> None:
    access = {"P2P_TLS_CA": site.own.settings["tls_ca"], "P2P_TOKEN": site.own.token}
    node = site.rent(1)[0].node_id
    check_two_starts(lambda *words: p2pctl(*words, via=site.own, **access), tmp_path, "--node", node)


@pytest.mark.campaign("variants")
def test_times_of_many_files_go_from_one_untrusted_node_to_another(site: Site) -> None:
    first, second = (node.node_id for node in site.rent(2)[:2])
    script = 'cd "$P2P_OUTPUT_DIR"; for n in $(seq 400); do touch -d @${n}0 $n; done'
    job = site.p2pctl("submit", "--no-cwd", "--node", first, "--", "sh", "-c", script)
    reading = ("submit", "--wait", "--node", second, "--from", f"{job}:in")
    assert site.p2pctl(*reading, "--", "stat", "-c", "%Y", "in/1", "in/400").split() == ["10", "4000"]


@pytest.mark.campaign("variants")
def test_files_come_from_a_hidden_trusted_node_and_results_get_two_trusted_copies(site: Site, tmp_path: Path) -> None:
    own, flags = site.own, ["--no-populate", "--no-worker", "--advertise", "none", "--peers", site.own.address]
    site.rent(1)
    (tmp_path / "code").mkdir()
    (tmp_path / "code/data").write_text("only on n2")
    hidden = NodeProcess(tmp_path, [*flags, "--host", "127.0.0.1"], {**own.settings, "voter": False}, node_id="n2")
    hidden.token, hidden.tls = own.token, own.tls
    with hidden:
        wait_until(lambda: own.request("GET", "/nodes/n2/files")[0] == 200)
        code, octets = scan(tmp_path / "code").tree, {"Content-Type": "application/octet-stream"}
        hidden.request("POST", "/trees", raw=code.raw, headers=octets)
        hidden.request("POST", f"/trees/{code.root}/parts?parts=0", raw=b"only on n2", headers=octets)
        assert own.request("POST", "/daemons/file_copies/stop")[0] == 200  # so that n1 can only relay
        job = own.submit(command=["sh", "-c", "cp data $P2P_OUTPUT_DIR/copy"], working_dir=code.root)
        record = own.wait_for(job, "completed", "failed")
        assert (record["state"], record["warnings"]) == ("completed", []), record["error"]
        assert record["outputs"][0]["root"] in trees_on(own) & trees_on(hidden)
        assert code.root not in trees_on(own)


@pytest.mark.campaign("crashes")
def test_restarted_node_adopts_its_job_and_reports_its_metrics(site: Site, tmp_path: Path) -> None:
    site.rent(1)
    own, go = site.own, tmp_path / "go"
    script = f'echo loss 0.5; echo 1 > "$P2P_OUTPUT_DIR/a"; until test -e {go}; do sleep 0.1; done; echo loss nan'
    job = site.p2pctl("submit", "--no-cwd", "--metric", r"loss=loss (\S+)", "--", "sh", "-c", script)
    node = site.rented[wait_until(lambda: (record := own.job(job))["snapshot"] and record["worker"])]
    node.kill()
    node.start()
    go.touch()
    record = own.wait_for(job, "completed", "failed")
    assert (record["state"], record["attempt"]) == ("completed", 1)
    assert "0.5" in site.p2pctl("results", job, "--json")
    assert "wrong type" not in node.log_text
