"""A store survives kill -9 at any moment: no partial file has a final name, and received data is kept.

For a long run with figures: ``P2P_CRASH_ROUNDS=1000 python -m pytest -s tests/unit/p2p/filestore/test_store_kills.py``
"""

from __future__ import annotations

import os
import random
import subprocess
import sys
import time
from collections import defaultdict
from pathlib import Path

import pytest

from p2p.filestore.storing.store import Store
from p2p.transfer.content import digest_of
from p2p.transfer.tree import decode
from tests.support.nodes import ROOT
from tests.unit.p2p.filestore.storing import use_packs
from tests.unit.p2p.transfer.trees import LARGE, look, written

pytestmark = pytest.mark.system

ROUNDS = int(os.environ.get("P2P_CRASH_ROUNDS", "200"))
SEED = int(os.environ.get("P2P_CRASH_SEED", "1"))


class Memory:
    """The steps that the killed processes reported as complete."""

    def __init__(self) -> None:
        self.has: set[str] = set()
        self.parts: defaultdict[str, set[int]] = defaultdict(set)
        self.completed = 0

    def hear(self, line: str) -> None:
        word, *rest = line.split()
        if word == "part":
            self.parts[rest[0]].add(int(rest[1]))
        elif word == "has":
            self.has.add(rest[0])
            self.completed += 1
        elif word == "drop":
            self.has.discard(rest[0])
            self.parts.pop(rest[0], None)


def check(folder: Path, memory: Memory) -> None:
    """Check the files on disk, then use the store as the next process would."""
    store = Store(folder)
    for id, _ in store.objects():
        assert store.is_sound(id), f"{id} is half written"
    for path in (folder / "trees").iterdir():
        raw = path.read_bytes()
        tree = decode(raw)
        assert path.name == f"{digest_of(raw).hex()}.{tree.size}.{tree.files}"
        for entry in tree.entries:
            assert not entry.size or store.has_object(entry.object, entry.size), f"{entry.path!r} has no content"
    assert memory.has <= {held.root for held in store.held()}
    for root, parts in memory.parts.items():
        listing = folder / "incoming" / root / "tree"
        if not store.has(root) and listing.exists():
            assert parts.isdisjoint(store.receive(decode(listing.read_bytes())).missing()), (
                "the transfer does not resume"
            )
        else:
            assert store.has(root), "received data is lost"
    for held in store.held():
        tree = store.tree(held.root)
        assert look(store.shared_folder(tree)).keys() >= {os.fsdecode(entry.path) for entry in tree.entries}


@pytest.mark.parametrize(
    "rounds",
    [
        4,
        pytest.param(ROUNDS, marks=pytest.mark.campaign("crashes")),
    ],
)
def test_kill_9_at_any_moment_leaves_complete_trees_and_resumable_transfers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, rounds: int
) -> None:
    use_packs(monkeypatch.setattr)
    rng, memory = random.Random(SEED), Memory()
    for number in range(6):
        files = {f"{name}": b"%d" % name * 99 for name in range(number, number + 30)}  # most are in several trees
        written(tmp_path / "sources" / str(number), files | ({"large": LARGE} if number % 3 == 0 else {}))
    for round in range(rounds):
        operations = rng.randrange(1, 1_500) if round % 2 else 0
        words = [str(tmp_path / "store"), str(tmp_path / "sources"), f"{SEED}.{round}", str(operations)]
        with subprocess.Popen(
            [sys.executable, "-m", "tests.unit.p2p.filestore.storing", *words],
            cwd=ROOT,
            stdout=subprocess.PIPE,
            text=True,
        ) as process:
            assert process.stdout is not None
            if not operations:
                for _ in range(rng.randrange(1, 100)):
                    memory.hear(process.stdout.readline())
                time.sleep(rng.random() * 0.03)  # randomises the moment of the kill
                process.kill()
            for line in process.stdout:
                memory.hear(line)
        assert process.returncode == -9, "the process exited before the kill"
        try:
            check(tmp_path / "store", memory)
        except BaseException as error:
            error.add_note(f"seed {SEED}, round {round}")
            raise
    print(f"{rounds} kills, seed {SEED}: {memory.completed} trees were complete in between")


def test_partial_file_from_before_a_restart_does_not_replace_a_complete_one(tmp_path: Path) -> None:
    """Two trees share a file. One receives only its last part, and the other one completes it."""
    first, second = (written(tmp_path / name, {name: LARGE}) for name in ("first", "second"))
    arrival = Store(tmp_path / "store").receive(first.tree)
    last = arrival.missing()[-1]
    arrival.write(last, LARGE[arrival.parts[last].offset :])
    store = Store(tmp_path / "store")
    store.add(second.tree, second.files, link=False)
    store.receive(first.tree).finish()
    assert store.verify(first.tree.root) and store.verify(second.tree.root)
