"""Starting after a crash or a disk fault: a torn write is repaired, a corrupt journal is rejected, and a lost queue is
rebuilt from the journal. tests/conformance defines what counts as corruption."""

from __future__ import annotations

import shutil
import signal
from collections.abc import Callable, Iterator
from pathlib import Path

import apsw
import pytest

from p2p.raft.journal import snapshot
from p2p.raft.storage.wal import FRAME_HEADER_BYTES, HEADER_BYTES
from tests.support.nodes import NEVER, NodeProcess, queue_of, wait_until

MARK = b"before-the-flip-9f3a"
ASIDE = ("--no-populate", "--no-worker")


@pytest.fixture(scope="module")
def whole(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    """A node with jobs in several states."""
    node = NodeProcess(tmp_path_factory.mktemp("node"), ASIDE)
    try:
        node.start()
        marked = {"command": ["true"], "params": {"mark": MARK.decode()}}
        jobs = [{**marked, "group": f"g{n % 3}"} for n in range(9)]
        jobs.append({"command": ["true"], "depends_on": ["#1"], "unique_key": "only one"})
        status, told = node.request("POST", "/jobs", {"jobs": jobs})
        assert status == 201, told
        for job in told["ids"][:2]:
            assert node.request("POST", f"/jobs/{job}/cancel", {"reason": "test"})[0] == 200
        yield node
    finally:
        node.destroy()


@pytest.fixture
def node(whole: NodeProcess) -> NodeProcess:
    if not whole.running:
        whole.start()
    return whole


def frames(wal: Path) -> list[tuple[int, bool]]:
    """(offset, whether it is a commit) for each WAL frame."""
    body = wal.read_bytes()
    step = FRAME_HEADER_BYTES + int.from_bytes(body[8:12], "big")
    return [
        (at, int.from_bytes(body[at + 4 : at + 8], "big") != 0)
        for at in range(HEADER_BYTES, len(body) - step + 1, step)
    ]


def written_floor(node: NodeProcess) -> int:
    connection = apsw.Connection(str(node.data / "raft.db"), flags=apsw.SQLITE_OPEN_READONLY)
    try:
        return int(connection.execute("SELECT value FROM meta WHERE key = 'acked_floor'").fetchone()[0])
    finally:
        connection.close()


def test_a_torn_end_of_the_journal_loses_nothing_acknowledged(node: NodeProcess) -> None:
    """When idle, the newest transaction only records the floor. No response depends on it, so a power cut may lose
    it."""
    queue = queue_of(node)
    commit = node.request("GET", "/status")[1]["journal"]["commit_index"]
    wait_until(lambda: written_floor(node) >= commit)
    wal = node.data / "raft.db-wal"
    node.kill()
    found = frames(wal)
    commits = [at for at, commit in found if commit]
    last = next(at for at, _ in found if at > commits[-2])
    with wal.open("r+b") as file:
        file.truncate(last + (wal.stat().st_size - last) // 3)
    node.start()
    assert queue_of(node) == queue


# -- a lost queue ----------------------------------------------------------------------------------------------------


def delete(state: Path) -> None:
    for side in ("", "-wal", "-shm"):
        Path(f"{state}{side}").unlink(missing_ok=True)


def scribble(state: Path) -> None:
    state.write_bytes(b"this is no database" * 1_000)


def spoil_pages(state: Path) -> None:
    body = state.read_bytes()
    state.write_bytes(body[:4096] + b"\x5a" * (len(body) - 4096))


def halve(state: Path) -> None:
    body = state.read_bytes()
    state.write_bytes(body[: len(body) // 8192 * 4096])


@pytest.mark.parametrize("damage", [delete, scribble, spoil_pages, halve])
def test_a_lost_queue_is_rebuilt_with_the_same_records(node: NodeProcess, damage: Callable[[Path], None]) -> None:
    """Rebuilds from the log alone, and from a snapshot plus the later entries."""
    queue = queue_of(node)
    counts = node.request("GET", "/work_queue_status")[1]["by_state"]
    node.kill(signal.SIGTERM)
    if damage is spoil_pages:
        assert snapshot.take(node.data / "state.db", node.data / "snapshots").at_index > 0
    damage(node.data / "state.db")
    node.start()
    assert queue_of(node) == queue
    assert node.request("GET", "/work_queue_status")[1]["by_state"] == counts
    if damage is spoil_pages:
        assert "state restored from" in node.log_text
        node.submit(command=["true"])


# -- rejected data -----------------------------------------------------------------------------------------------------


def refused(node: NodeProcess, *flags: str) -> str:
    """Start the node, expect exit code 1 without a traceback, and return what it logged."""
    before = node.log_text
    node.flags += flags
    node.start(wait=False)
    node.flags = node.flags[: len(node.flags) - len(flags)]
    assert node.process is not None
    assert node.process.wait(NEVER) == 1
    text = node.log_text[len(before) :]
    assert "cannot start" in text
    assert "Traceback" not in text
    return text


def test_corrupt_journal_is_rejected_and_left_unchanged(node: NodeProcess) -> None:
    node.kill(signal.SIGTERM)
    journal = node.data / "raft.db"
    good = journal.read_bytes()
    bad = good.replace(MARK, MARK.swapcase())  # every copy, since page splits leave stale ones
    assert bad != good
    journal.write_bytes(bad)
    assert "Nothing was changed" in refused(node)
    assert journal.read_bytes() == bad
    journal.write_bytes(good)


def test_queue_without_its_journal_is_rejected(node: NodeProcess, tmp_path: Path) -> None:
    node.kill(signal.SIGTERM)
    journal = list(node.data.glob("raft.db*"))
    for path in journal:
        path.rename(tmp_path / path.name)
    refused(node)
    for path in node.data.glob("raft.db*"):
        path.unlink()
    for path in journal:
        (tmp_path / path.name).replace(path)


def test_data_directory_of_another_node_is_rejected(node: NodeProcess) -> None:
    node.kill(signal.SIGTERM)
    assert "belongs to node 'n1', not to 'somebody-else'" in refused(
        node, "--node-id", "somebody-else", "--data-dir", str(node.data)
    )


def test_copy_taken_after_a_kill_starts_with_the_same_queue(node: NodeProcess, tmp_path: Path) -> None:
    queue = queue_of(node)
    node.kill()
    copy = NodeProcess(tmp_path / "copy", ASIDE)
    shutil.copytree(node.data, copy.data)
    try:
        copy.start()
        assert queue_of(copy) == queue
    finally:
        copy.destroy()
