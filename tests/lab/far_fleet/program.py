"""Stands in for self-play, training and evaluation: it reads and writes their files, and otherwise sleeps.

Each process appends its times and the digest of its games to a file that survives a power cut.

Usage: program.py KIND SECONDS OUTPUT_BYTES
"""

import hashlib
import json
import os
import random
import sqlite3
import sys
import time
from contextlib import closing
from pathlib import Path

STEPS = 20
JOB = os.environ["P2P_JOB_ID"]
ATTEMPT = int(os.environ["P2P_ATTEMPT"])
HOST = os.environ["P2P_NODE_ID"]


def record(**fields: object) -> None:
    with Path(f"/shared/{HOST}/processes/{JOB}.{ATTEMPT}").open("a") as file:
        file.write(json.dumps({"end": time.time(), **fields}) + "\n")


def process_start() -> float:
    ticks = int(Path("/proc/self/stat").read_text().rpartition(")")[2].split()[19])
    return time.time() - time.clock_gettime(time.CLOCK_BOOTTIME) + ticks / os.sysconf("SC_CLK_TCK")


def digest(name: str) -> str:
    file = Path(name)
    return hashlib.sha256(file.read_bytes()).hexdigest() if file.exists() else ""


def compute(seconds: float) -> None:
    time.sleep(seconds)
    record()


def play(seconds: float, size_bytes: int) -> None:
    """Commits each game to an open database, and continues a restored one."""
    with closing(sqlite3.connect("games.db")) as database:
        database.execute("CREATE TABLE IF NOT EXISTS games (positions)")
        (played,) = database.execute("SELECT count(*) FROM games").fetchone()
        for _ in range(played, STEPS):
            compute(seconds / STEPS)
            with database:
                database.execute("INSERT INTO games VALUES (?)", (os.urandom(size_bytes // STEPS),))


def main() -> None:
    kind = sys.argv[1]
    seconds = float(sys.argv[2]) * random.uniform(0.85, 1.15)
    size_bytes = int(sys.argv[3])
    record(job=JOB, attempt=ATTEMPT, host=HOST, kind=kind, start=process_start(), model=digest("model/weights.bin"))
    if kind == "selfplay":
        play(seconds, size_bytes)
    else:
        for _ in range(STEPS):
            compute(seconds / STEPS)
    if kind == "training":
        Path("weights.bin").write_bytes(os.urandom(size_bytes))
    record(finished=True, games=digest("games.db"))


if __name__ == "__main__":
    main()
