"""Adds games to a SQLite database in WAL mode. Each transaction also updates an older row."""

import sqlite3
from pathlib import Path

import games

Path("out").mkdir(exist_ok=True)
database = sqlite3.connect("out/games.db")
database.executescript("""
    PRAGMA journal_mode = WAL;
    PRAGMA synchronous = NORMAL;
    CREATE TABLE IF NOT EXISTS games (number INTEGER PRIMARY KEY, replays INTEGER, moves BLOB);
""")
(finished,) = database.execute("SELECT count(*) FROM games").fetchone()

for number in range(finished, games.COUNT):
    moves = games.play(number)
    with database:
        database.execute("INSERT INTO games VALUES (?, 0, ?)", (number, moves))
        database.execute("UPDATE games SET replays = replays + 1 WHERE number = ?", (number // 2,))
database.close()
