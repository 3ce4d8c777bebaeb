"""Reading one version, or one page, takes SQLite the same number of steps however many versions there are."""

from __future__ import annotations

import random

import pytest

from coordination.queue.versions import choosing
from coordination.reads.files.names import FileReads
from tests.unit.coordination.drive import Queue, connection

FEW, MANY = 20, 20_000
TAGS = {
    "plain": "",
    "games": "job-{}",
    "loop": "iteration-{} accuracy-0.5",
    "strangers": "job-{} from-untrusted-node",
    "uploads": "nightly",
}
READS = {
    "number": lambda files, name: files.find(name, 3),
    "newest": lambda files, name: files.find(name, 0),
    "first tag": lambda files, name: files.find(name, 0, "good"),
    "later tag": lambda files, name: files.find(name, 0, "promoted"),
    "job or iteration": lambda files, name: (files.find(name, 0, "job-2"), files.find(name, 0, "iteration-2")),
    "absent tag": lambda files, name: files.find(name, 0, "absent"),
    "tag of an input": lambda files, name: files.select(name, "good", 0),
    "latest of an input": lambda files, name: files.select(name, "latest", 0),
    "first page": lambda files, name: files.versions(name, limit=5),
    "later page": lambda files, name: files.versions(name, before=10, limit=5),
    "names": lambda files, name: files.newest(),
    "names with a prefix": lambda files, name: files.newest(prefix=name),
    "names of models": lambda files, name: files.model_names(),
}


def stored(rows):
    """A queue's connection with these (name, version, kind, tags)."""
    db = connection(Queue().state)
    with db:
        db.executemany("INSERT INTO files VALUES (?, ?, 'root', 1, 1, ?, ?, 0, 0)", rows)
    return db


@pytest.fixture(scope="module")
def queues():
    def rows(count):
        for name, tags in TAGS.items():
            yield name, 1, "data", "good old promoted"
            kind = "model" if name == "uploads" else "data"
            yield from ((name, number, kind, tags.format(number)) for number in range(2, count + 1))

    return {count: stored(rows(count)) for count in (FEW, MANY)}


def steps(db, read, name):
    counted = []
    read(FileReads(db.execute), name)  # prepares the statements
    db.set_progress_handler(lambda: bool(counted.append(1)), 1)
    read(FileReads(db.execute), name)
    db.set_progress_handler(None)
    return len(counted)


@pytest.mark.parametrize("read", READS)
def test_read_costs_the_same_with_many_versions(queues, read) -> None:
    for name in TAGS:
        assert 0 < steps(queues[MANY], READS[read], name) <= steps(queues[FEW], READS[read], name) + 10, name


def test_tag_is_found_in_any_position() -> None:
    dice, words = random.Random(1), ["a", "ab", "b", "job-1", "job-12", "c/d", "e"]
    tags = {(f"n{n}", version): dice.sample(words, dice.randrange(5)) for n in range(50) for version in range(1, 7)}
    db = stored((*key, "data", " ".join(given)) for key, given in tags.items())
    for name, first in tags:
        for word in words:
            having = [version for version in range(first, 7) if word in tags[name, version]]
            assert choosing.newest_with_tag(db.execute, name, word, first) == max(having, default=None)


def test_names_are_listed_by_prefix_and_in_pages() -> None:
    names = ["a", "a-b", "a/b", "a/c", "ab", "b"]
    rows = ((name, version, "model" if "b" in name else "data", "") for name in names for version in (1, 2))
    files = FileReads(stored(rows).execute)
    assert files.model_names() == ["a-b", "a/b", "ab", "b"]
    for prefix in ("", "0", "a", "a/", "aa", "b", "c"):
        for after in ("", "a/", *names):
            for limit in (1, 2, 10):
                expected = [(name, 2) for name in names if name > after and name.startswith(prefix)][:limit]
                assert [found[:2] for found in files.newest(prefix=prefix, after=after, limit=limit)] == expected
