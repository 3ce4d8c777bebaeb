"""Removes from a trainer's files what also differs between two runs in a shell, and the project's absolute path."""

from __future__ import annotations

import hashlib
import io
import pickletools
import re
import sqlite3
import zipfile
from contextlib import closing
from pathlib import Path

from tests.cluster.shell.operations import FILE
from tests.cluster.shell.rules import State

DATE = r"\d{4}-\d\d-\d\d"
RUN_NAME = re.compile(rf"\b[0-9a-f]{{32}}\b|{DATE}/\d\d-\d\d-\d\d")  # of MLflow and of Hydra
JOB_FOLDER = r"/[\w./-]*/jobs/[\w.-]+/work\b"
VARYING = (
    (rf"{DATE}[ T]\d\d:\d\d:\d\d([.,]\d+)?", "<time>"),
    (DATE, "<date>"),
    (r"(?<![\d.])\d{13}(?![\d.])", "<milliseconds>"),
    (r"""((_runtime|_time|_per_second)['"]: )'?[\d.e+-]+'?""", r"\1<speed>"),
)
# See docs/guides/trackers.md. In a shell, MLflow finds the commit only with a recent git.
JOB_TAGS = re.compile(r"""INSERT INTO "tags" VALUES\('(p2p|mlflow\.source\.git)\.""")


class NormalForm:
    """For one project. The names that trainers draw for their runs are numbered in the order of their appearance."""

    def __init__(self, top: Path) -> None:
        self._top, self._runs = top, dict[str, str]()

    def state(self, state: State) -> State:
        for path in sorted(state, key=lambda path: state[path].mtime_ns):
            for name in RUN_NAME.findall(path):
                self._runs.setdefault(name, f"<run {len(self._runs) + 1}>")
        return {
            self.text(path): entry._replace(
                content=self.text(self._read(path) if entry.kind == FILE else entry.content)
            )
            for path, entry in state.items()
        }

    def text(self, text: str) -> str:
        text = re.sub(f"{re.escape(str(self._top))}|{JOB_FOLDER}", "<project>", text)
        text = RUN_NAME.sub(lambda name: self._runs.get(name[0], "<run>"), text)
        for pattern, replacement in VARYING:
            text = re.sub(pattern, replacement, text)
        return text

    def _read(self, path: str) -> str:
        data = (self._top / path).read_bytes()
        if data.startswith(b"SQLite format 3"):
            return _rows(data)
        if data.startswith(b"PK\x03\x04"):
            return _saved_by_torch(data)
        return _digest(data) if b"\0" in data else data.decode()


def _rows(data: bytes) -> str:
    with closing(sqlite3.connect(":memory:")) as database:
        database.deserialize(data)
        assert database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        return "\n".join(line for line in database.iterdump() if line.startswith("INSERT") and not JOB_TAGS.match(line))


def _saved_by_torch(data: bytes) -> str:
    """The values in the pickle, and a digest of each tensor. The serialization id is a digest that covers paths."""
    lines = []
    with zipfile.ZipFile(io.BytesIO(data)) as archive:
        for name in archive.namelist():
            if name.endswith(".pkl"):
                lines += [f"{code.name} {value}" for code, value, _ in pickletools.genops(archive.read(name))]
            elif not name.endswith("serialization_id"):
                lines.append(_digest(archive.read(name)))
    return "\n".join(lines)


def _digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()
