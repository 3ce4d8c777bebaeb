"""`p2pctl results`, `fetch --best` and `Client.results` on a real node. The rules are tested in
tests/unit/coordination/reads/experiments/test_results.py."""

from __future__ import annotations

import csv
import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from p2p import Client
from p2p.cli.fetch import command as fetch
from tests.support.cli import REFUSED, USAGE
from tests.support.inside import p2pctl
from tests.support.nodes import NodeProcess, node_offering

TRAIN = """
echo "$0" > "$P2P_OUTPUT_DIR/model"; touch "$P2P_OUTPUT_DIR/only-$0"
echo "{\\"val\\": -$0, \\"acc\\": $0, $1}" > "$P2P_JOB_DIR/result.json"
"""
MANY = json.dumps({f"layer_{n}_norm": n for n in range(30)})[1:-1]


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    with node_offering(tmp_path_factory.mktemp("results"), {"cpus": 8, "memory_mb": 8_000, "gpus": []}) as started:
        yield started


@pytest.fixture(scope="module")
def sweep(node: NodeProcess) -> str:
    grid = {"lr": ["0.1", "1e-3", "0.5"], "tag": ["=1+1\x1b[2J"]}
    id = node.submit(command=["sh", "-c", TRAIN, "{lr}", MANY, "{tag}"], grid=grid)
    node.wait_for(id, "completed")
    return id


def test_table_fits_100_columns_and_names_the_best_run_and_the_hidden_metrics(node: NodeProcess, sweep: str) -> None:
    said = p2pctl("results", sweep, "--sort", "val", via=node, COLUMNS="100")
    head, *lines = said.out.splitlines()
    assert head.split()[:4] == ["INDEX", "STATE", "lr", "val"]
    assert [line.split()[2:4] for line in lines[:3]] == [["0.5", "-0.5"], ["0.1", "-0.1"], ["1e-3", "-0.001"]]
    assert max(map(len, [head, *lines])) <= 100
    assert f"lowest val of 3 completed runs: -0.5 in {sweep}.3 (lr=0.5)" in lines
    assert "all runs have tag==1+1\\x1b[2J" in lines
    assert "not shown: layer_" in said.out
    head, first, *_ = p2pctl("results", sweep, "-m", "layer_9_norm", via=node, COLUMNS="100").out.splitlines()
    assert (head.split(), first.split()[0]) == (["ID", "STATE", "lr", "layer_9_norm", "DURATION"], f"{sweep}.1")
    p2pctl("results", sweep, "--sort", "loss", via=node).refused(REFUSED, "metrics: val, acc", "parameters: lr, tag")


def test_csv_json_and_the_client_have_all_columns(node: NodeProcess, sweep: str) -> None:
    first, *_ = written = list(csv.DictReader(p2pctl("results", sweep, "--csv", via=node).out.splitlines()))
    assert (len(written), first["val_min"], first["layer_29_norm_last"], first["tag"][:3]) == (3, "-0.1", "29", "'=1")
    document = p2pctl("results", sweep, "--json", "--sort", "lr", "--desc", "--limit", 2, via=node).json
    assert [run["params"]["lr"] for run in document["runs"]] == ["0.5", "0.1"]
    rows = Client(node.url, working_dir=None).results(sweep, sort="acc:max")
    assert [set(row) for row in rows] == [set(first)] * 3
    assert (rows[0]["id"], rows[0]["acc_max"], rows[0]["tag"][:2]) == (f"{sweep}.3", 0.5, "=1")


def test_fetch_best_names_the_run_and_replaces_an_earlier_best(node: NodeProcess, sweep: str, tmp_path: Path) -> None:
    p2pctl("fetch", "--best", "acc", sweep, via=node).refused(USAGE, "needs a direction", "acc:max")
    said = p2pctl("fetch", "--best", "acc:min", sweep, "./best", via=node, cwd=tmp_path)
    assert said.out.startswith(f"lowest acc of 3 completed runs: 0.001 in {sweep}.2 (lr=1e-3)\n")
    said = p2pctl("fetch", "--best", "acc", "--desc", sweep, "./best", via=node, cwd=tmp_path)
    assert (said.code, said.out.split()[0], said.err) == (0, "highest", "")
    assert sorted(path.name for path in (tmp_path / "best").iterdir()) == ["model", "only-0.5"]
    assert (tmp_path / "best/model").read_text() == "0.5\n"
    best = p2pctl("fetch", "--best", "acc:max", sweep, "--json", via=node, cwd=tmp_path).json["best"]
    assert (best["id"], best["score"], (tmp_path / sweep / "3/model").exists()) == (f"{sweep}.3", 0.5, True)
    said = p2pctl("fetch", "--best", "acc:last:max", sweep, "./best", via=node, cwd=tmp_path)
    assert (said.out.startswith(f"highest last acc of 3 completed runs: 0.5 in {sweep}.3"), said.err) == (True, "")
    p2pctl("fetch", "--best", "acc:min", "--desc", sweep, via=node).refused(USAGE, "contradicts")


def test_fetch_best_warns_of_unfinished_runs_or_waits_for_them(
    node: NodeProcess, sweep: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    late = node.submit(command=["true"], requires={"gpus": 64})
    said = p2pctl("fetch", "--best", "val", sweep, late, "./best", via=node, cwd=tmp_path)
    assert (said.code, "1 of 4 runs has not finished" in said.err) == (0, True)
    p2pctl("fetch", "--best", "val", late, via=node).refused(REFUSED, "no completed run", "--watch")
    read = fetch.get_record

    def cancel_after_reading(ask, id):
        record = read(ask, id)
        if record["state"] == "pending":
            node.request("POST", f"/jobs/{late}/cancel", {})
        return record

    monkeypatch.setattr(fetch, "get_record", cancel_after_reading)
    monkeypatch.setattr(fetch, "LOOK_SECONDS", 0)
    said = p2pctl("fetch", "--best", "val", "--watch", sweep, late, "./best", via=node, cwd=tmp_path)
    assert (said.code, said.err) == (0, "")


def test_table_leads_with_the_validation_loss_among_many_metrics(node: NodeProcess) -> None:
    result = json.dumps({f"eval_{name}": 1 for name in [*"abcdefgh", "loss"]})
    job = node.submit(command=["sh", "-c", 'echo "$0" > "$P2P_JOB_DIR/result.json"', result])
    node.wait_for(job, "completed")
    assert p2pctl("results", job, via=node, COLUMNS="80").out.split()[:3] == ["ID", "STATE", "eval_loss"]
