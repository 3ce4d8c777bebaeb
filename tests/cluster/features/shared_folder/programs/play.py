"""A player that publishes each of its games exactly once, wherever it is killed."""

import json
import sqlite3
import sys
import time
from contextlib import closing
from pathlib import Path

from formats import CONTROL, GAMES, MODEL, PLAN, game, load_model, replace, report

INDEX = int(sys.argv[1])
STYLE = PLAN["players"][INDEX]
OWN = Path(f"actors/{INDEX}")
COUNTER = OWN / "counter.json"


def read_counter() -> int:
    return int(COUNTER.read_text()) if COUNTER.exists() else 0


def write_counter(played: int) -> None:
    if STYLE["has_counter"]:
        replace(COUNTER, str(played).encode())


def think(number: int) -> None:
    if number >= STYLE["history_games"]:
        time.sleep(PLAN["game_seconds"] / 2)


class Files:
    """The counter commits a draft. A committed draft that still exists has not been published."""

    def resume(self) -> int:
        if not STYLE["has_counter"]:
            return len(list(GAMES.glob(f"{INDEX}-*.json")))
        played = read_counter()
        if self._draft(played - 1).exists():
            self._publish(played - 1)
        return played

    def play(self, number: int) -> None:
        think(number)
        self._draft(number).write_bytes(game(INDEX, number))
        write_counter(number + 1)
        self._publish(number)

    def _draft(self, number: int) -> Path:
        return GAMES / f"{INDEX}-{number:05}.tmp"

    def _publish(self, number: int) -> None:
        self._draft(number).rename(self._draft(number).with_suffix(".json"))


class Lines:
    """A restart cuts the file back to the counter, or to its last whole line."""

    path = GAMES / f"{INDEX}.jsonl"

    def resume(self) -> int:
        self.file = self.path.open("ab", buffering=0)
        content = self.path.read_bytes()
        whole_lines = content.count(b"\n")
        played = read_counter() if STYLE["has_counter"] else whole_lines
        assert played <= whole_lines, f"the counter is at {played}, but the file has {whole_lines} games"
        self.file.truncate(sum(map(len, content.splitlines(keepends=True)[:played])))
        return played

    def play(self, number: int) -> None:
        line = game(INDEX, number)
        if STYLE["pauses_in_write"]:
            self._write(line[: len(line) // 2])
            line = line[len(line) // 2 :]
        think(number)
        self._write(line)
        if not STYLE["keeps_open"]:
            self.file.close()
        write_counter(number + 1)

    def _write(self, content: bytes) -> None:
        if self.file.closed:
            self.file = self.path.open("ab", buffering=0)
        self.file.write(content)


class Rows:
    """A game's id is its number plus one. SQLite remembers the highest id, even if the learner deletes the row."""

    connection: sqlite3.Connection | None = None

    def resume(self) -> int:
        with closing(self._connect()) as connection:
            connection.execute(f"PRAGMA journal_mode = {'WAL' if STYLE['store'] == 'wal' else 'DELETE'}")
            connection.execute("CREATE TABLE IF NOT EXISTS games (id INTEGER PRIMARY KEY AUTOINCREMENT, game BLOB)")
            (highest,) = connection.execute("SELECT coalesce(max(seq), 0) FROM sqlite_sequence").fetchone()
        return read_counter() if STYLE["has_counter"] else highest

    def play(self, number: int) -> None:
        if STYLE["pauses_in_write"]:
            self._insert(number, b"not committed")
        think(number)
        self._insert(number, game(INDEX, number))
        self.connection.commit()
        if not STYLE["keeps_open"]:
            self.connection.close()
            self.connection = None
        write_counter(number + 1)

    def _insert(self, number: int, content: bytes) -> None:
        self.connection = self.connection or self._connect()
        self.connection.execute("INSERT OR REPLACE INTO games VALUES (?, ?)", (number + 1, content))

    def _connect(self) -> sqlite3.Connection:
        connection = sqlite3.connect(GAMES / f"{INDEX}.db", timeout=600)
        connection.execute("PRAGMA synchronous = OFF")
        return connection


def has_played_enough(played: int) -> bool:
    totals = CONTROL / "totals"
    return totals.exists() and played >= json.loads(totals.read_text())[INDEX]


def main() -> None:
    assert MODEL.exists() or not PLAN["needs_learner"], "no model at the start"
    GAMES.mkdir(exist_ok=True)
    OWN.mkdir(parents=True, exist_ok=True)
    trace = (OWN / "search.bin").open("wb", buffering=0) if STYLE["has_open_file_outside"] else None
    store = {"files": Files, "jsonl": Lines, "wal": Rows, "rollback": Rows}[STYLE["store"]]()
    played = store.resume()
    print("resumed at", played, flush=True)
    while True:
        is_done = has_played_enough(played)
        model = load_model() if MODEL.exists() else None
        report(f"player{INDEX}", {"played": played, "is_done": is_done, "model": model})
        if is_done and STYLE["exits"]:
            return
        think(played)
        if is_done:
            continue
        if trace:
            trace.write(played.to_bytes(64))
        store.play(played)
        played += 1


if __name__ == "__main__":
    main()
