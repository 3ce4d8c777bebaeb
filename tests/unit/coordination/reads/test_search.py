"""``/jobs?q=``: search compared with a full scan, the fields that it must not match, and its time limit."""

from __future__ import annotations

import json
import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from coordination.reads import reader as reads
from coordination.reads.reader import QueueReader
from tests.unit.coordination.drive import Queue, new_job

WORDS = [
    "python",
    "-m",
    "Self Play",
    "100%",
    "a_b",
    "a\\b",
    'say "hi"',
    "ÉTÉ",
    "straße",
    "x%y_z",
    "[a-z]",
    "😀",
    "'",
    "-",
]


def carrying(command: list[str], **more: Any) -> bytes:
    return json.dumps({"command": command, **more}, separators=(",", ":")).encode()


class Store:
    """A queue in a file and its reader."""

    def __init__(self, folder: Path) -> None:
        self.queue = Queue(str(folder / "state.db"))
        self.reader = QueueReader(str(folder / "state.db"))

    def all(self) -> list[dict[str, Any]]:
        return self.reader.jobs(filters={}, limit=10_000, before=None)[0]

    def search(self, text: str, limit: int = 7, **filters: str) -> list[str]:
        """The ids on all pages."""
        found: list[str] = []
        before = None
        while True:
            page, before = self.reader.jobs(filters=filters, limit=limit, before=before, text=text)
            found += [record["id"] for record in page]
            if before is None:
                return found


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    store = Store(tmp_path)
    yield store
    store.reader.close()
    store.queue.state.close()


@pytest.fixture
def many(store: Store) -> Store:
    draw = random.Random(7)
    for n in range(200):
        command = draw.choices(WORDS, k=draw.randrange(1, 5))
        more = {"name": " ".join(draw.choices(WORDS, k=2))} if n % 3 else {}
        id, kind = f"id{n:03d}_X", draw.choice(["training", "Evaluation"])
        store.queue.submit(new_job(id, kind=kind, group=draw.choice(["a%", "b"]), spec=carrying(command, **more)))
        if n % 4 == 0:
            store.queue.claim(id, worker=draw.choice(["box-1", "BOX_2"]))
        if n % 8 == 0:
            store.queue.begin(id, worker=str(store.queue.column(id, "worker")))
            store.queue.finish(
                id, ok=False, retryable=False, worker=str(store.queue.column(id, "worker")), error=draw.choice(WORDS)
            )
    return store


def says(record: dict[str, Any], text: str) -> bool:
    fields = [record[name] or "" for name in ("id", "name", "kind", "group", "worker", "error")]
    return any(text.lower() in field.lower() for field in [*fields, " ".join(record["command"])])


def test_search_matches_a_full_scan(many: Store) -> None:
    texts = [
        *WORDS,
        "%",
        "_",
        "\\",
        '"',
        "é",
        "STRASSE",
        "box",
        "BOX-1",
        "id0",
        "_x",
        "python -m",
        'y "h',
        "a%",
        "-m self",
    ]
    texts += ["evaluation", "nowhere", " ", "b\\b", "\\\\", "%%", "m 1"]
    hits = 0
    for text in texts:
        wanted = [record["id"] for record in many.all() if says(record, text)]
        assert many.search(text) == wanted, text
        hits += len(wanted)
    assert hits > 400


def test_search_combines_with_the_other_filters(many: Store) -> None:
    for filters in ({"state": "failed"}, {"kind": "training", "grp": "b"}, {"worker": "BOX_2"}):
        names = {"grp": "group"}
        wanted = [
            record["id"]
            for record in many.all()
            if says(record, "python") and all(record[names.get(k, k)] == v for k, v in filters.items())
        ]
        assert wanted and many.search("PYTHON", **filters) == wanted


def test_search_does_not_match_hidden_fields(store: Store) -> None:
    """Searching the environment would reveal a secret letter by letter."""
    store.queue.submit(
        new_job("a", spec=carrying(["true"], env={"API_KEY": "hunter2"}, cwd="/hunter2", params={"p": "hunter2"}))
    )
    assert store.search("hunter2") == [] == store.search("API_KEY")
    assert store.search("command") == ["a"], "matches the kind, not the JSON key"
    assert store.search("[") == []


def test_slow_search_returns_a_short_page_with_a_cursor(many: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reads, "SEARCH_SECONDS", 0.0)
    page, before = many.reader.jobs(filters={}, limit=100, before=None, text="nowhere")
    assert (page, before) == ([], 200), "one row was scanned, and the cursor points past it"
    assert many.search("python") == [record["id"] for record in many.all() if says(record, "python")]
    assert len(many.all()) == 200, "a listing without a search has no time limit"


def test_rows_scanned_per_page_are_limited(many: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reads, "SCAN_LIMIT", 50)
    monkeypatch.setattr(reads, "SEARCH_SECONDS", 60.0)
    assert many.reader.jobs(filters={}, limit=100, before=None, text="nowhere") == ([], 151)
