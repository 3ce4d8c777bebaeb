"""A learner that uses each game of a shared folder exactly once, wherever it is killed.

Its checkpoint has a position for each player. A reader that consumes games knows only its last batch, which it
finishes at the start. Nothing consults the list of used games, so a game that returns is used again.
"""

import json
import mmap
import socket
import sqlite3
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any, BinaryIO

from formats import CONTROL, GAMES, MODEL, PLAN, number_of, replace, report, save_model

CHECKPOINT = Path(PLAN["checkpoint"])
BUFFER = Path("state/replay.bin")
BUFFER_GAMES = 20_000  # for each player
BATCH_GAMES = 8  # fewer than a delivery brings, so the last batch hides few returned games


class Reader:
    def __init__(self, player: int, position: Any) -> None:
        self.player = player
        self.style = PLAN["players"][player]["reader"]
        self.position = position

    def read(self) -> list[bytes]:
        """Returns the next batch, and advances the position."""
        raise NotImplementedError

    def consume(self) -> None:
        """Removes the last batch, once the checkpoint has it."""

    def stored(self) -> list[bytes]:
        """The games that are still on the disk."""
        raise NotImplementedError


class RememberedFiles(Reader):
    def read(self) -> list[bytes]:
        known = self.position or []
        names = sorted({path.name for path in self.paths(GAMES)} - set(known))[:BATCH_GAMES]
        self.position = known + names
        return [(GAMES / name).read_bytes() for name in names]

    def stored(self) -> list[bytes]:
        return [path.read_bytes() for path in self.paths(GAMES, GAMES / "used", Path("state/used"))]

    def paths(self, *folders: Path) -> list[Path]:
        return sorted(path for folder in folders for path in folder.glob(f"{self.player}-*.json"))


class ConsumedFiles(RememberedFiles):
    def read(self) -> list[bytes]:
        self.position = []
        return super().read()

    def consume(self) -> None:
        for name in self.position or []:
            if self.style == "delete":
                (GAMES / name).unlink(missing_ok=True)
            elif (GAMES / name).exists():
                target = GAMES / "used" if self.style == "move_inside" else Path("state/used")
                target.mkdir(exist_ok=True)
                (GAMES / name).rename(target / name)


class Lines(Reader):
    file: BinaryIO | None = None

    def read(self) -> list[bytes]:
        path = GAMES / f"{self.player}.jsonl"
        if self.file is None and not path.exists():
            return []
        self.file = self.file or path.open("rb", buffering=0)
        offset = self.file.seek(self.position or 0)
        lines = self.file.read(1_000_000).splitlines(keepends=True)[:BATCH_GAMES]
        if lines and not lines[-1].endswith(b"\n"):
            report("partial_line", f"{path}: {lines.pop()[:40]!r}")
        self.position = offset + sum(map(len, lines))
        return lines

    def stored(self) -> list[bytes]:
        return (GAMES / f"{self.player}.jsonl").read_bytes().splitlines(keepends=True)


class Rows(Reader):
    connection: sqlite3.Connection | None = None

    def read(self) -> list[bytes]:
        rows = self.after(self.position or 0)
        if rows:
            self.position = rows[-1][0]
        return [content for _, content in rows]

    def stored(self) -> list[bytes]:
        assert self.query("PRAGMA integrity_check") == [("ok",)]
        return [content for (content,) in self.query("SELECT game FROM games")]

    def after(self, rowid: int) -> list[tuple[int, bytes]]:
        return self.query(f"SELECT rowid, game FROM games WHERE rowid > {rowid} ORDER BY rowid LIMIT {BATCH_GAMES}")

    def query(self, statement: str) -> list[Any]:
        path = GAMES / f"{self.player}.db"
        if self.connection is None and path.exists() and path.stat().st_size:
            self.connection = sqlite3.connect(path, timeout=600, isolation_level=None)
            self.connection.execute("PRAGMA synchronous = OFF")
        if self.connection is None or not self.connection.execute("SELECT name FROM sqlite_master").fetchall():
            return []
        return self.connection.execute(statement).fetchall()


class ConsumedRows(Rows):
    def read(self) -> list[bytes]:
        rows = self.after(0)
        self.position = [rowid for rowid, _ in rows]
        return [content for _, content in rows]

    def consume(self) -> None:
        if self.position:
            self.query(f"DELETE FROM games WHERE rowid IN ({', '.join(map(str, self.position))})")


READERS = {
    "delete": ConsumedFiles,
    "move_inside": ConsumedFiles,
    "move_outside": ConsumedFiles,
    "names": RememberedFiles,
    "offset": Lines,
    "cursor": Rows,
    "delete_rows": ConsumedRows,
}


class Learner:
    def __init__(self) -> None:
        players = PLAN["players"]
        state = {"used": [[] for _ in players], "positions": [None for _ in players]}
        if CHECKPOINT.exists():
            state = json.loads(CHECKPOINT.read_text())
        self.used = state["used"]
        self.readers = [READERS[style["reader"]](i, state["positions"][i]) for i, style in enumerate(players)]
        self.buffer = self._map_buffer() if PLAN["has_replay_buffer"] else None
        print("resumed at", [len(numbers) for numbers in self.used], flush=True)
        self._finish_batch()

    def train(self) -> bool:
        """Uses one batch of each player. Returns whether there was a game."""
        games = [(reader.player, content) for reader in self.readers for content in reader.read()]
        if not games:
            return False
        for player, content in games:
            number = number_of(player, content)
            if self.buffer:
                self.buffer[player * BUFFER_GAMES + len(self.used[player])] = number
            self.used[player].append(number)
        state = {"used": self.used, "positions": [reader.position for reader in self.readers]}
        replace(CHECKPOINT, json.dumps(state).encode())
        self._finish_batch()
        return True

    def result(self) -> dict[str, list[list[int]]]:
        stored = [[number_of(reader.player, content) for content in reader.stored()] for reader in self.readers]
        return {"used": list(map(sorted, self.used)), "stored": list(map(sorted, stored))}

    def _finish_batch(self) -> None:
        for reader in self.readers:
            reader.consume()
        save_model(sum(map(len, self.used)))
        report("used", self.used)

    def _map_buffer(self) -> memoryview:
        BUFFER.touch()
        with BUFFER.open("r+b") as file:
            file.truncate(4 * BUFFER_GAMES * len(self.used))
            buffer = memoryview(mmap.mmap(file.fileno(), 0)).cast("I")
        for player, numbers in enumerate(self.used):
            assert list(buffer[player * BUFFER_GAMES :][: len(numbers)]) == numbers, "the replay buffer lacks games"
        return buffer


def main() -> None:
    MODEL.parent.mkdir(exist_ok=True)
    BUFFER.parent.mkdir(exist_ok=True)
    learner = Learner()
    with ExitStack() as stack:
        if PLAN["needs_learner"]:
            stack.enter_context(socket.create_server(("127.0.0.1", PLAN["port"])))
        while True:
            is_last = (CONTROL / "finish").exists()
            if learner.train():
                continue
            if is_last:
                break
            time.sleep(PLAN["game_seconds"])
    report("result", learner.result())


if __name__ == "__main__":
    main()
