"""Any node lists and serves a job's outputs, always as downloads."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from coordination.queue import commands as c
from coordination.queue.tables.files import Outputs
from coordination.queue.tables.snapshots import FAILED, RUNNING, Snapshot
from p2p.api.routes.files.downloads import disposition
from p2p.transfer.sending.scan import scan
from tests.unit.p2p.api.boxes import Boxes, boxes

STRANGE = 'a "b"\n<img src=x>ü 50%2F;.html'.encode() + b"\xff"


@pytest.fixture
async def led(tmp_path: Path) -> AsyncIterator[Boxes]:
    """`a` leads; only `c` has files."""
    async with boxes(tmp_path) as made:
        await made.elect(made.a)
        for box in (made.a, made.b):
            box.cluster.ways = {"c": (made.c.address, ())}
        yield made


async def left_on_c(led: Boxes, tmp_path: Path) -> str:
    """A job whose first attempt failed and whose second completed, each leaving files."""
    spec = {"command": ["true"], "max_attempts": 2, "retry_backoff_seconds": 0}
    answer = await led.a.dispatcher.submitter.submit([spec], batch=True, key="", digest="")
    job: str = answer["ids"][0]
    for attempt in (1, 2):
        folder = tmp_path / f"out{attempt}"
        (folder / "sub").mkdir(parents=True)
        (folder / "sub" / "empty").touch()
        (folder / "result").write_text(f"0123456789 of attempt {attempt}")
        (folder / "latest").symlink_to("result")
        (folder / os.fsdecode(STRANGE)).write_bytes(b"strange")
        scanned = scan(folder)
        led.c.files.store.add(scanned.tree, scanned.files, link=False)
        left = Outputs(scanned.tree.root, scanned.tree.size, scanned.tree.files).packed()
        await led.a.dispatcher.propose(c.Claim(led.a.clock.now_ms(), "c", (c.Pick(1, None),)))
        end = c.AttemptDone(job, attempt, "c", attempt == 2, None, None, 0, True, 1, "exit", outputs=left)
        assert await led.a.dispatcher.results.finish((end,)) == [None]
    return job


async def test_files_are_listed_and_served_by_any_node(led: Boxes, tmp_path: Path) -> None:
    job = await left_on_c(led, tmp_path)
    for asked in (led.a, led.b, led.c):
        told = (await asked.ask("GET", f"/jobs/{job}/files")).body
        assert [(output["attempt"], output["ok"], output["nodes"]) for output in told["left"]] == [
            (2, True, ["c"]),
            (1, False, ["c"]),
        ]
        assert (told["attempt"], told["more"]) == (2, False)
        by_path = {entry["path"]: entry for entry in told["files"]}
        assert list(by_path) == [os.fsdecode(STRANGE), "latest", "result", "sub/empty"]
        assert (by_path["latest"]["kind"], by_path["latest"]["target"]) == ("link", "result")
        assert by_path["result"]["permissions"] == f"{(tmp_path / 'out1/result').stat().st_mode & 0o777:o}"
        assert (await asked.ask("GET", by_path["result"]["href"])).body == b"0123456789 of attempt 2"
        assert (await asked.ask("GET", by_path["sub/empty"]["href"])).body == b""
        strange = await asked.ask("GET", by_path[os.fsdecode(STRANGE)]["href"])
        assert (strange.status, strange.body) == (200, b"strange")
        assert strange.headers["content-disposition"] == disposition(STRANGE)
        assert strange.headers["content-type"] == "application/octet-stream"
        assert strange.headers["x-content-type-options"] == "nosniff"
    earlier = await led.b.ask("GET", f"/jobs/{job}/files/result?attempt=1")
    assert earlier.body == b"0123456789 of attempt 1"
    page = (await led.b.ask("GET", f"/jobs/{job}/files?after=1&limit=2")).body
    assert ([entry["path"] for entry in page["files"]], page["more"]) == (["latest", "result"], True)


async def test_copy_that_the_leader_does_not_know_yet_is_served(led: Boxes, tmp_path: Path) -> None:
    """The job's node died after it gave `c` a copy, and before the report of `c` reached the leader."""
    job = await left_on_c(led, tmp_path)
    root = (await led.c.ask("GET", f"/jobs/{job}/files")).body["left"][0]["root"]
    led.b.cluster.meta = {"entries": c.LEVEL}
    led.b.files.leader.holders = AsyncMock(return_value={root: ["gone"]})
    paths = (f"/jobs/{job}/files", f"/jobs/{job}/files/result", f"/trees/{root}", f"/trees/{root}/parts?parts=0")
    assert {path: (await led.b.ask("GET", path)).status for path in paths} == dict.fromkeys(paths, 200)


async def test_download_supports_range_requests(led: Boxes, tmp_path: Path) -> None:
    path = f"/jobs/{await left_on_c(led, tmp_path)}/files/result"
    for asked in (led.b, led.c):
        whole = await asked.ask("GET", path)
        etag = whole.headers["etag"]
        for given, body, span in (
            ("bytes=3-5", b"345", "bytes 3-5/23"),
            ("bytes=20-", b"t 2", "bytes 20-22/23"),
            ("bytes=-1", b"2", "bytes 22-22/23"),
            ("bytes=22-99", b"2", "bytes 22-22/23"),
        ):
            part = await asked.ask("GET", path, headers={"Range": given, "If-Range": etag})
            assert (part.status, part.body, part.headers["content-range"]) == (206, body, span)
        changed = await asked.ask("GET", path, headers={"Range": "bytes=3-5", "If-Range": '"another"'})
        assert (changed.status, changed.body) == (200, whole.body)
        beyond = await asked.ask("GET", path, headers={"Range": "bytes=23-"})
        assert (beyond.status, beyond.headers["content-range"]) == (416, "bytes */23")
        head = await asked.ask("HEAD", path)
        assert (head.status, head.headers["content-length"], head.body) == (200, "23", b"")


async def test_404_explains_a_missing_file_folder_or_link(led: Boxes, tmp_path: Path) -> None:
    job = await left_on_c(led, tmp_path)
    for path, says in {
        "none": "there is no file 'none'",
        "sub": "'sub' is a folder",
        "latest": "'latest' is a link to 'result'",
        "result?attempt=9": "attempt 9",
        "../../status": "",
    }.items():
        told = await led.b.ask("GET", f"/jobs/{job}/files/{path}")
        assert path.startswith("..") or (told.status, says in told.detail) == (404, True), told
    assert (await led.b.ask("GET", "/jobs/none/files")).status == 404
    waits = (await led.a.dispatcher.submitter.submit([{"command": ["true"]}], batch=True, key="", digest=""))["ids"][0]
    nothing = (await led.b.ask("GET", f"/jobs/{waits}/files")).body
    assert (nothing["left"], nothing["attempt"], nothing["files"]) == ([], None, [])
    assert "has left no files" in (await led.b.ask("GET", f"/jobs/{waits}/files/x")).detail


@pytest.mark.parametrize(
    ("path", "header"),
    [
        (b"a/model.pt", "attachment; filename=\"model.pt\"; filename*=UTF-8''model.pt"),
        (b'q"\\%\r\nX: y', "attachment; filename=\"q_____X: y\"; filename*=UTF-8''q%22%5C%25%0D%0AX%3A%20y"),
        ("ü".encode(), "attachment; filename=\"_\"; filename*=UTF-8''%C3%BC"),
        (b"\xff", "attachment; filename=\"_\"; filename*=UTF-8''%EF%BF%BD"),
    ],
)
def test_any_name_of_a_file_survives_in_the_header(path: bytes, header: str) -> None:
    assert disposition(path) == header


def tree_on_c(led: Boxes, folder: Path, text: str) -> Outputs:
    folder.mkdir()
    (folder / "model").write_text(text)
    scanned = scan(folder)
    led.c.files.store.add(scanned.tree, scanned.files, link=False)
    return Outputs(scanned.tree.root, scanned.tree.size, scanned.tree.files)


async def test_the_snapshot_is_served_until_consistent_outputs_are_published(led: Boxes, tmp_path: Path) -> None:
    dispatcher, now = led.a.dispatcher, led.a.clock.now_ms()
    spec = {"command": ["true"], "outputs": "model", "retry_backoff_seconds": 0}
    (job,) = (await dispatcher.submitter.submit([spec], batch=True, key="", digest=""))["ids"]

    async def start(attempt: int) -> None:
        await dispatcher.propose(c.Claim(now, "c", (c.Pick(1, None),)))
        await take_snapshot(attempt, RUNNING)

    async def take_snapshot(attempt: int, ending: str) -> None:
        tree = tree_on_c(led, tmp_path / f"snapshot{attempt}{ending}", f"snapshot {attempt}")
        members = (Snapshot(tree, tree, resumes=True, ending=ending).packed(),)
        await dispatcher.propose(c.KeepSnapshots(now, (c.JobSnapshot(job, attempt, 1_800_000_000_500, members),)))

    async def fail(attempt: int, outputs: bytes | None) -> None:
        end = c.AttemptDone(job, attempt, "c", False, None, None, 1, True, 1, "exit", outputs=outputs)
        assert await dispatcher.results.finish((end,)) == [None]

    async def check(content: str, query: str = "") -> None:
        kind, attempt = content.split()
        for node in (led.b, led.c):
            listing = (await node.ask("GET", f"/jobs/{job}/files{query}")).body
            snapshot = listing["snapshot"] and {name: listing["snapshot"][name] for name in ("at", "final", "nodes")}
            expected = {"at": 1_800_000_000.5, "final": False, "nodes": ["c"]} if kind == "snapshot" else None
            assert (listing["attempt"], snapshot) == (int(attempt), expected)
            for path in (f"/jobs/{job}/files/model{query}", listing["files"][0]["href"]):
                file = await node.ask("GET", path)
                at = "1800000000.5" if kind == "snapshot" else None
                assert (file.body.decode(), file.headers.get("x-p2p-snapshot-at")) == (content, at)

    await start(1)
    await check("snapshot 1")
    await fail(1, tree_on_c(led, tmp_path / "published", "published 1").packed())
    await check("snapshot 1")  # there is no final snapshot, so the attempt may have died in the middle of a save
    await check("published 1", "?attempt=1")
    await take_snapshot(1, FAILED)
    await check("published 1")
    await start(2)
    await check("snapshot 2")
    await fail(2, None)
    await check("snapshot 2")
    await check("published 1", "?attempt=1")
    await check("snapshot 2", "?attempt=2")
    for query in ("rank=1", "attempt=1&snapshot=1"):
        assert (await led.b.ask("GET", f"/jobs/{job}/files?{query}")).status == 404
