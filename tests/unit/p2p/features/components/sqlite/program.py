"""A job that uses a database. It reads one request per line: SQL, `write SEED`, `check` or `reconnect`.

`nest SEED` also rolls back savepoints. SQLite 3.40 can lose the later commits if the job is then killed in WAL mode.
"""

import json
import os
import random
import sqlite3
import sys


def moves(number):
    chance = random.Random(number)
    return chance.randbytes(chance.choice([10, 300, 5000]))


def checked_count(database):
    """The number of games, which must be exactly those of some commit."""
    database.execute("begin")
    assert database.execute("pragma integrity_check").fetchall() == [("ok",)]
    [(count,)] = database.execute("select games from total")
    games = database.execute("select id, moves from games order by id").fetchall()
    database.execute("commit")
    assert games == [(number, moves(number)) for number in range(1, count + 1)]
    return count


def write(database, chance, savepoints):
    [(mode,)] = database.execute("pragma journal_mode")
    [(count,)] = database.execute("select games from total")
    action = chance.randrange(12)
    if action == 0:
        database.execute("vacuum")
    elif action == 1:
        database.execute(f"pragma wal_checkpoint({chance.choice(['passive', 'restart', 'truncate'])})").fetchall()
    elif action == 2:
        database.execute("create table if not exists extra as select * from games limit 30")
    elif action == 3:
        database.execute("drop table if exists extra")
    elif action == 4 and mode != "off":
        database.executescript("begin; update games set moves = zeroblob(2000) where id < 60; rollback")
    else:
        database.execute("begin")
        for _ in range(chance.choice([1, 1, 12])):
            count += 1
            database.execute("insert into games values (?, ?)", (count, moves(count)))
        if action == 5 and savepoints:
            database.execute("savepoint inner")
            database.execute("update games set moves = zeroblob(2000) where id < 60")
            database.execute("rollback to inner")
        database.execute("update total set games = ?", (count,))
        database.execute("commit")
    return count


def main():
    database = sqlite3.connect(sys.argv[1], uri=True, isolation_level=None, timeout=50)
    for line in sys.stdin:
        request, _, argument = line.strip().partition(" ")
        if request in ("write", "nest"):
            chance = random.Random(argument)
            response = [write(database, chance, request == "nest") for _ in range(6)][-1]
        elif request == "check":
            response = checked_count(database)
        elif request == "reconnect":
            database.close()
            database = sqlite3.connect(sys.argv[1], uri=True, isolation_level=None, timeout=50)
            response = checked_count(database)
        else:
            response = database.execute(line).fetchall()
        os.write(1, json.dumps(response).encode() + b"\n")


if __name__ == "__main__":
    main()
