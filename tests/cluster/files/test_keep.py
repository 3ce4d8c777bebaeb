"""``p2pctl jobs keep``, ``files drop`` and the record of a fetch, against a real node."""

from __future__ import annotations

import os
import random
from collections.abc import Callable
from pathlib import Path

from p2p.client.client import Client
from tests.support.inside import p2pctl
from tests.support.nodes import NodeProcess, wait_until

WRITE = ("--cpus", "0.1", "--", "sh", "-c", 'echo 1 > "$P2P_OUTPUT_DIR/a"; echo 2 > "$P2P_OUTPUT_DIR/b"')


def test_pins_and_complete_fetches_are_recorded(running_node: NodeProcess, tmp_path: Path) -> None:
    node = running_node
    job, other = (p2pctl("submit", *WRITE, via=node).id for _ in range(2))
    assert p2pctl("jobs", "keep", job, via=node).out == f"{job} is pinned\n"
    p2pctl("wait", job, other, via=node)
    assert "never deleted automatically" in p2pctl("job", job, via=node).out
    assert p2pctl("jobs", "keep", "--undo", job, via=node).out == f"{job} is unpinned\n"
    p2pctl("fetch", job, tmp_path / "cli", "--include", "a", via=node)
    assert not {"pinned", "fetched_at"} & p2pctl("job", job, "--json", via=node).json.keys()
    p2pctl("fetch", job, tmp_path / "cli", via=node)
    Client(node.url).fetch(other, tmp_path / "client")
    for id in (job, other):
        assert "fetched_at" in p2pctl("job", id, "--json", via=node).json


def test_job_with_checkpoints_counts_as_fetched_only_with_them(running_node: NodeProcess, tmp_path: Path) -> None:
    node = running_node
    save = 'echo weights > "$P2P_CHECKPOINT_DIR/model"; echo 1 > "$P2P_OUTPUT_DIR/a"'
    both, other, copied = (
        p2pctl("submit", "--cpus", "0.1", "--", "sh", "-c", script, via=node).id
        for script in (save, save, save + '; cp "$P2P_CHECKPOINT_DIR/model" "$P2P_OUTPUT_DIR"')
    )
    p2pctl("wait", both, other, copied, via=node)

    def fetched() -> list[str]:
        return [id for id in (both, other, copied) if "fetched_at" in p2pctl("job", id, "--json", via=node).json]

    p2pctl("fetch", both, copied, tmp_path / "outputs", via=node)
    Client(node.url).fetch(other, tmp_path / "client")
    assert fetched() == [copied]
    p2pctl("fetch", "--checkpoints", both, tmp_path / "checkpoints", via=node)
    Client(node.url).fetch(other, tmp_path / "client-checkpoints", checkpoints=True)
    assert fetched() == [both, other, copied]


def test_job_mentions_explicit_limits(start_node: Callable[..., NodeProcess], tmp_path: Path) -> None:
    node = start_node("--no-populate", queue={"keep_finished": 7, "keep_finished_hours": 48})
    job = p2pctl("submit", *WRITE, via=node).id
    p2pctl("wait", job, via=node)
    wait_until(lambda: "keep_finished_hours" in p2pctl("job", job, via=node).out)
    p2pctl("fetch", job, tmp_path / "out", via=node)
    assert "keep_finished_hours" not in p2pctl("job", job, via=node).out
    assert "queue.keep_finished" in p2pctl("job", "0" * len(job), via=node).err


def test_call_counts_as_fetched_once_its_value_is_read(running_node: NodeProcess) -> None:
    def large(leaves_model: bool) -> bytes:
        if leaves_model:
            Path(os.environ["P2P_OUTPUT_DIR"], "model").write_text("weights")
        return os.urandom(100_000)

    def is_fetched(job: str) -> bool:
        return "fetched_at" in p2pctl("job", job, "--json", via=running_node).json

    client = Client(running_node.url, working_dir=None)
    unread, with_model, read = (client.submit(large, leaves_model) for leaves_model in (False, True, False))
    mapped = client.map(large, [False])
    client.wait([unread, with_model, read])
    with_model.result(), read.result(), mapped.result()
    wait_until(lambda: is_fetched(read.id) and is_fetched(mapped.calls[0].job))
    assert not is_fetched(unread.id) and not is_fetched(with_model.id)


def test_files_drop_frees_space_unless_the_content_is_needed(running_node: NodeProcess, tmp_path: Path) -> None:
    node, path = running_node, tmp_path / "data"
    path.write_bytes(random.Random(1).randbytes(2_000_000))
    for name in ("drop/a", "drop/b"):
        p2pctl("files", "put", path, name, via=node)
    assert "1 version still takes space" in p2pctl("files", "drop", "drop/a", via=node).out
    assert p2pctl("files", "get", "drop/b", tmp_path / "back", via=node).code == 0
    assert p2pctl("files", "drop", "drop/b", "--json", via=node).json["freed_bytes"] >= 2_000_000


def test_rm_and_keep_report_files_that_are_already_deleted(running_node: NodeProcess) -> None:
    job = p2pctl("submit", *WRITE, via=running_node).id
    p2pctl("wait", job, via=running_node)
    assert "deleted the files of 1 job" in p2pctl("jobs", "rm", job, via=running_node).out
    assert p2pctl("jobs", "rm", job, via=running_node).out.startswith("the files of 1 job were already deleted")
    assert f"{job} is pinned, but its files were deleted on " in p2pctl("jobs", "keep", job, via=running_node).out
