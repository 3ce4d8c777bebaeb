"""A process for `test_store_kills` that modifies a store until it is killed, and prints each completed step.

``python -m tests.unit.p2p.filestore.storing STORE SOURCES SEED OPERATIONS`` kills itself just before file operation
number OPERATIONS (0: never), because a timed kill rarely lands between two operations.
"""

from __future__ import annotations

import math
import os
import random
import signal
import sys
from collections.abc import Callable
from itertools import count
from pathlib import Path

from p2p.filestore.storing.store import Store
from p2p.transfer import packs
from p2p.transfer.sending.scan import Scanned, scan
from p2p.transfer.tree import Tree


def say(*words: object) -> None:
    os.write(1, " ".join(map(str, words)).encode() + b"\n")


def arrive(store: Store, source: Scanned, rng: random.Random) -> None:
    """Receive a tree as if from several nodes: in random order, and sometimes incompletely."""
    arrival = store.receive(source.tree)
    numbers = arrival.missing()
    rng.shuffle(numbers)
    for number in numbers:
        part = arrival.parts[number]
        arrival.write(number, source.files[part.object].read_bytes()[part.offset :][: part.length])
        say("part", source.tree.root, number)
        if rng.random() < 0.02:
            return
    arrival.finish()


def read_whole(source: Scanned) -> tuple[Tree, dict[str, bytes]]:
    return source.tree, {id: path.read_bytes() for id, path in source.files.items()}


def use_packs(patch: Callable[[object, str, int], None]) -> None:
    """Make the trees of this test large enough for packs, unless the store has most of their files."""
    patch(packs, "LEAST_OBJECTS", 2)
    patch(packs, "MOST_OBJECTS", 8)


def die_before(operations: int) -> None:
    numbers = count(1)

    def hook(event: str, _: object) -> None:
        if event.startswith("os.") and event not in ("os.scandir", "os.listdir") and next(numbers) == operations:
            os.kill(os.getpid(), signal.SIGKILL)

    sys.addaudithook(hook)


def main(store_folder: str, sources_folder: str, seed: str, operations: str) -> None:
    use_packs(setattr)
    rng, store = random.Random(seed), Store(Path(store_folder))
    sources = [scan(folder) for folder in sorted(Path(sources_folder).iterdir())]
    say("begun")
    if int(operations):
        die_before(int(operations))
    while True:
        source = rng.choice(sources)
        root = source.tree.root
        if not store.has(root):
            if rng.random() < 0.5:
                arrive(store, source, rng)
            elif rng.random() < 0.3:
                store.add_whole([read_whole(source), read_whole(rng.choice(sources))])
            else:
                store.add(source.tree, source.files, link=rng.random() < 0.5)
        if store.has(root):
            say("has", root)
            store.shared_folder(store.tree(root))
            if rng.random() < 0.5:
                say("drop", root)
                store.drop(root)
        if rng.random() < 0.2:
            store.flush_folders()
            store.loosen(store.content.packs_before(math.inf)[:2])
        if rng.random() < 0.3:
            store.sweep()


if __name__ == "__main__":
    main(*sys.argv[1:])
