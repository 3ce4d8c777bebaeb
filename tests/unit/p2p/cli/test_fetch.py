"""`p2pctl fetch` and `Client.fetch`: snapshots, incomplete results, and folders that have other files."""

from __future__ import annotations

import json
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import pytest

from p2p import Client
from p2p.cli.fetch import command as fetch_command
from p2p.client.fetching import IncompleteFetch
from p2p.transfer.fetching.job_changes import JobRecordWatch
from tests.support.cli import Said
from tests.support.inside import p2pctl
from tests.unit.p2p.cli.cluster_files import FakeNode, Files, fake_node

JOB, OTHER = "1mas20mzvzwg3hnt3bxa5", "1mas20mzvzwg3hnt3bxa6"


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeNode]:
    monkeypatch.setattr(fetch_command, "LOOK_SECONDS", 0.0)
    monkeypatch.setattr(fetch_command, "IDLE_FACTOR", 0)
    with fake_node() as made:
        yield made


def runs(node: FakeNode, outputs: Files, checkpoints: Files | None = None) -> None:
    member = {"rank": 0, "outputs": node.add(outputs), "checkpoints": checkpoints and node.add(checkpoints)}
    snapshot = {"attempt": 1, "at": time.time() - 7_200, "final": False, "members": [member]}
    node.records[JOB] = {"id": JOB, "state": "running", "attempt": 1, "finished_at": None, "snapshot": snapshot}


def completes(node: FakeNode, *ranks: Files, **more: object) -> None:
    rows = [{"attempt": 1, "rank": rank, "ok": True, **node.add(files)} for rank, files in enumerate(ranks)]
    record = {"id": JOB, "state": "completed", "attempt": 1, "finished_at": time.time(), "nodes": len(ranks)}
    node.records[JOB] = {**record, "outputs": rows, **more}


def fetch(node: FakeNode, folder: Path, *options: str) -> Said:
    return p2pctl("--url", node.url, "fetch", *options, JOB, "./out", cwd=folder)


def test_a_snapshot_is_marked_as_partial_and_replaced_by_the_result(node: FakeNode, tmp_path: Path) -> None:
    runs(node, {"step-1": b"1"})
    said = fetch(node, tmp_path)
    assert (said.code, "not a final result" in said.err) == (1, True)
    assert said.out.startswith("out: 1 file, 1 B (running; snapshot taken 2")
    document = json.loads(fetch(node, tmp_path, "--json").out)
    assert (document["fetched"], [row["state"] for row in document["partial"]]) == ([], ["running"])
    completes(node, {"model": b"22"})
    said = fetch(node, tmp_path)
    assert (said.code, said.out, said.err) == (0, "out: 1 file, 2 B, 1 deleted\n", "")
    assert [path.name for path in (tmp_path / "out").iterdir()] == ["model"]


def test_a_job_that_died_during_a_save_gives_the_snapshot_from_before_it(node: FakeNode, tmp_path: Path) -> None:
    runs(node, {"ckpt": b"whole"})
    published = {"attempt": 1, "rank": 0, "ok": False, **node.add({"ckpt": b"ha"})}
    node.records[JOB] |= {"state": "failed", "finished_at": time.time(), "outputs": [published]}
    assert f"p2pctl fetch --failed {JOB}" in fetch(node, tmp_path).err
    assert fetch(node, tmp_path, "--failed").code == 0
    assert [(tmp_path / "out" / name).read_bytes() for name in ("ckpt", "attempt-1/ckpt")] == [b"whole", b"ha"]


def test_watch_follows_each_snapshot_until_the_job_finishes(node: FakeNode, tmp_path: Path) -> None:
    log, seen = tmp_path / "out/log", []

    def advance(path: str) -> None:
        if path == f"/jobs/{JOB}" and log.exists():
            seen.append(log.read_bytes())
            runs(node, {"log": b"12"}) if len(seen) < 3 else completes(node, {"log": b"12"})

    runs(node, {"log": b"1"})
    node.before = advance
    said = fetch(node, tmp_path, "--watch")
    assert (said.code, seen, said.out.splitlines()[2:]) == (0, [b"1", b"12", b"12"], ["out: up to date (completed)"])


@pytest.mark.parametrize("client", ["p2pctl", "Client"])
def test_fetch_switches_to_the_newest_snapshot_if_its_own_is_deleted(
    node: FakeNode, tmp_path: Path, client: str
) -> None:
    def replace(path: str) -> None:
        if path.endswith("/parts"):
            node.before = lambda path: None
            node.trees.clear()
            runs(node, {"ckpt": b"new"})

    runs(node, {"ckpt": b"old"})
    node.before = replace
    if client == "p2pctl":
        assert json.loads(fetch(node, tmp_path, "--json").out)["problems"] == []
    else:
        Client(node.url).fetch(JOB, tmp_path / "out")
    assert {str(path.relative_to(tmp_path)) for path in tmp_path.rglob("*")} == {"out", "out/ckpt"}
    assert (tmp_path / "out/ckpt").read_bytes() == b"new"


def test_a_fetch_that_is_always_too_slow_gives_up(node: FakeNode, tmp_path: Path) -> None:
    def replace(path: str) -> None:
        if path.endswith("/parts"):
            node.trees.clear()
            runs(node, {"ckpt": b"%d" % len(node.chunks)})

    runs(node, {"ckpt": b"old"})
    node.before = replace
    said = fetch(node, tmp_path)
    assert (said.code, "faster than they download" in said.err) == (1, True)


def test_checkpoints_are_mentioned_unless_they_are_among_the_outputs(node: FakeNode, tmp_path: Path) -> None:
    runs(node, {"log": b"1", "ckpt": b"w"}, {"ckpt": b"w"})
    assert "--checkpoints" not in fetch(node, tmp_path).err
    runs(node, {"log": b"1"}, {"ckpt": b"w"})
    assert f"p2pctl fetch --checkpoints {JOB}" in fetch(node, tmp_path).err
    assert "--checkpoints" not in fetch(node, tmp_path, "--checkpoints").err
    fetch(node, tmp_path)
    assert sorted(path.name for path in (tmp_path / "out").iterdir()) == ["ckpt", "log"]


def test_patterns_that_match_nothing_are_named(node: FakeNode, tmp_path: Path) -> None:
    completes(node, {"a.csv": b"1", "b.pt": b"2"})
    said = fetch(node, tmp_path, "--include", "*.txt")
    assert (said.code, "select no file" in said.err, list(tmp_path.iterdir())) == (1, True, [])
    said = fetch(node, tmp_path, "--include", "*.csv", "--exclude", "*.bin")
    assert (said.code, said.err) == (0, "p2pctl: warning: --exclude '*.bin' matches no file\n")


@pytest.mark.parametrize(
    ("declared", "files", "folders"),
    [
        ([], {"a", "b", "rank-0/a", "rank-1/a", "rank-1/b"}, ["out/rank-0", "out/rank-1"]),
        (["."], {"a", "b", "rank-1/a"}, ["out", "out"]),
    ],
)
def test_only_a_gang_without_declared_outputs_has_full_rank_folders(
    node: FakeNode, tmp_path: Path, declared: list[str], files: set[str], folders: list[str]
) -> None:
    completes(node, {"a": b"0"}, {"a": b"1", "b": b"1"}, output_paths=declared)
    said, out = fetch(node, tmp_path, "--json"), tmp_path / "out"
    assert {str(path.relative_to(out)) for path in out.rglob("*") if path.is_file()} == files
    assert (said.code, "different versions of a;" in said.err, "rank-1/a" in said.err) == (0, True, True)
    rows = json.loads(said.out)["fetched"]
    assert [(row["into"], row["new_files"]) for row in rows] == list(zip(folders, [1, 2], strict=True))


def test_the_client_merges_a_gang_and_fails_if_a_file_is_in_the_way(node: FakeNode, tmp_path: Path) -> None:
    completes(node, {"a": b"0", "big.pt": b"0"}, {"b": b"1"})
    (tmp_path / "a").write_text("earlier")
    client = Client(node.url)
    with pytest.raises(IncompleteFetch, match=f"{tmp_path}/a"):
        client.fetch(JOB, tmp_path, exclude="*.pt")
    assert {path.name: path.read_text() for path in tmp_path.iterdir()} == {"a": "earlier"}
    client.fetch(JOB, tmp_path, exclude="*.pt", overwrite=True)
    assert {path.name: path.read_text() for path in tmp_path.iterdir()} == {"a": "0", "b": "1"}


def ends(node: FakeNode, id: str, files: Files | None, state: str = "completed", **more: object) -> None:
    rows = [{"attempt": 1, "rank": 0, "ok": state == "completed", **node.add(files)}] if files else []
    node.records[id] = {"id": id, "state": state, "attempt": 1, "finished_at": time.time(), "outputs": rows, **more}
    array, _, index = id.partition(".")
    if index:
        node.records[id]["array"] = {"id": array, "index": int(index)}
        counts = Counter(record["state"] for id, record in node.records.items() if id.startswith(f"{array}."))
        node.records[array] = {"id": array, "state": state, "counts": counts, "count": counts.total()}


@pytest.mark.parametrize(
    ("files", "state", "more", "code", "code_of_completed"),
    [
        ({"part": b"half"}, "failed", {}, 1, 0),
        (None, "failed", {}, 1, 0),
        (None, "cancelled", {}, 1, 0),
        (None, "completed", {"files_deleted": {"at": 1, "reason": "by hand"}}, 1, 1),
        (None, "completed", {}, 0, 0),
        (None, "cancelled", {"component": {"job": OTHER}}, 0, 0),
    ],
    ids=["failed", "failed without files", "cancelled", "deleted", "nothing to keep", "stopped with its job"],
)
def test_array_that_lacks_a_result_fails_unless_that_run_was_not_asked_for(
    node: FakeNode, tmp_path: Path, files: Files | None, state: str, more: Any, code: int, code_of_completed: int
) -> None:
    ends(node, f"{JOB}.1", {"part": b"whole"})
    ends(node, f"{JOB}.2", files, state, **more)
    said = fetch(node, tmp_path)
    assert (said.code, f"lacks results of {JOB}.2" in said.err) == (code, bool(code))
    assert (tmp_path / "out/1/part").read_bytes() == b"whole"
    assert (
        fetch(node, tmp_path, "--completed").code == fetch(node, tmp_path, "--attempt", "1").code == code_of_completed
    )
    with pytest.raises(IncompleteFetch, match=f"{JOB}.2") if code else nullcontext():
        Client(node.url).fetch(JOB, tmp_path / "python")
    assert (tmp_path / "python/1/part").exists()


def test_array_whose_runs_were_not_all_created_is_incomplete(node: FakeNode, tmp_path: Path) -> None:
    ends(node, f"{JOB}.1", {"part": b"whole"})
    node.records[JOB] |= {"state": "cancelled", "count": 3}
    said = fetch(node, tmp_path)
    assert (said.code, "no files of 2 runs" in said.err, fetch(node, tmp_path, "--completed").code) == (1, True, 0)


def test_unfinished_job_among_several_is_fetched_and_fails_the_command(node: FakeNode, tmp_path: Path) -> None:
    runs(node, {"step-1": b"1"})
    ends(node, OTHER, {"model": b"22"})
    said = fetch(node, tmp_path, "--json", OTHER)
    assert (said.code, json.loads(said.out)["incomplete"]) == (1, [JOB])
    assert (tmp_path / "out" / JOB / "step-1").exists()


@pytest.mark.parametrize(("earlier", "later"), [("", ""), (".1", ".2"), (".1", ""), ("", ".1")])
def test_folder_with_the_files_of_another_job_is_rejected_unless_they_may_be_overwritten(
    node: FakeNode, tmp_path: Path, earlier: str, later: str
) -> None:
    ends(node, OTHER + earlier, {"old": b"1"})
    ends(node, JOB + later, {"new": b"2"})
    p2pctl("--url", node.url, "fetch", OTHER, "./out", cwd=tmp_path)
    fetch(node, tmp_path).refused(1, OTHER, "--overwrite")
    with pytest.raises(FileExistsError, match=OTHER):
        Client(node.url).fetch(JOB, tmp_path / "out")
    assert not list(tmp_path.rglob("new"))
    said = fetch(node, tmp_path, "--overwrite")
    assert (said.code, OTHER in said.err, len([*tmp_path.rglob("old"), *tmp_path.rglob("new")])) == (0, True, 2)
    assert fetch(node, tmp_path).code == 0


def test_folder_is_accepted_if_the_other_jobs_files_are_deleted_or_in_a_folder_of_their_own(
    node: FakeNode, tmp_path: Path
) -> None:
    ends(node, OTHER, {"old": b"1"})
    ends(node, JOB, {"new": b"2"})
    for folder in ("./out", "./out/earlier", "./out/2026"):
        p2pctl("--url", node.url, "fetch", OTHER, folder, cwd=tmp_path)
    (tmp_path / "out/old").unlink()
    (tmp_path / "out/notes").write_text("mine")
    assert fetch(node, tmp_path).code == 0


def test_watching_an_array_reads_only_members_that_run_or_have_just_finished() -> None:
    states = {f"a.{n}": "completed" if n < 500 else "running" if n < 503 else "pending" for n in range(1_000)}
    ended = [id for id, state in states.items() if state == "completed"]

    def ask(path: str) -> dict[str, Any]:
        query = dict(parse_qsl(urlsplit(path).query))
        if "ended_after" in query:
            return {"jobs": [{"id": id} for id in ended[int(query["ended_after"]) :]], "cursor": str(len(ended))}
        if query:
            return {"jobs": [{"id": id} for id in states if query.get("state") in (None, states[id])], "cursor": None}
        return {"state": "running", "counts": {}} if path == "/jobs/a" else {"id": path.rpartition("/")[2]}

    changes = JobRecordWatch(ask, "a")
    assert {record["id"] for record in changes.changed()} == set(states)
    states |= {"a.500": "completed", "a.501": "pending", "a.503": "running"}
    ended.append("a.500")
    assert sorted(record["id"] for record in changes.changed()) == ["a.500", "a.501", "a.502", "a.503"]
