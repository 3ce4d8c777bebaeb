"""Measures how long a new game takes from a player to its learner, and the traffic that it causes. Needs root.

The player, the learner and the leader each have a host in the lab. The player writes a history of games. Once that
has arrived and the network is quiet, it plays one game a second. Its JSONL file or WAL database stays open.

Traffic is counted at the hosts' interfaces, without the idle rate. With `files.copies: 1`, it comes closest to the cost
of the deliveries alone. The default of 2 adds the copies of both components' snapshots.

Usage: python -m bench.followed_games [jsonl] [wal] [files] [--megabytes 10 1000] [--copies 2 1] [--games N]
"""

from __future__ import annotations

import argparse
import re
import statistics
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from itertools import product
from typing import NamedTuple

from bench.components import make_leader
from bench.harness import report
from tests.lab.checkpoints import HOSTS
from tests.lab.components import ComponentRun
from tests.lab.lab import Lab, why_not

TARGET_SECONDS = 15
GAME_BYTES = {"jsonl": 10_000, "wal": 10_000, "files": 100_000}
LEARNER_HOST = "box-1"
PLAYER_HOST = "box-2"
LEADER_HOST = "box-3"
IDLE_SECONDS = 5  # a whole period of the workers' heartbeats
QUIET_BYTES_PER_SECOND = 100_000
JOB = """
gpus: 0
components:
  learner: {{command: python3 learn.py {store} {history}, node: {learner}, follow: {{games: player}}}}
  player: {{command: python3 play.py {store} {history} {games} {size}, node: {player}}}
"""
PLAYER = """
import json, os, signal, sqlite3, sys, time
store = sys.argv[1]
history, games, size = map(int, sys.argv[2:])
os.makedirs("games", exist_ok=True)
if store == "jsonl":
    lines = open("games/games.jsonl", "a", buffering=1)
if store == "wal":
    database = sqlite3.connect("games/games.db")
    database.execute("PRAGMA journal_mode = WAL")
    database.execute("CREATE TABLE games (game TEXT)")

def play(number):
    game = json.dumps({"number": number, "at": time.time(), "moves": os.urandom(size // 2).hex()})
    if store == "jsonl":
        lines.write(game + "\\n")
    elif store == "wal":
        database.execute("INSERT INTO games VALUES (?)", (game,))
        if number >= history - 1 or number % 200 == 0:
            database.commit()
    else:
        with open("games/game.tmp", "w") as file:
            file.write(game)
        os.rename("games/game.tmp", f"games/{number}.json")

for number in range(history):
    play(number)
while not os.path.exists(f"/tmp/play-{os.environ['P2P_JOB_ID']}"):
    time.sleep(0.1)
for number in range(history, history + games):
    play(number)
    time.sleep(1)
signal.pause()
"""
LEARNER = """
import itertools, json, os, pathlib, sqlite3, sys, time
store = sys.argv[1]
history = int(sys.argv[2])

def wait(condition):
    while not (value := condition()):
        time.sleep(0.1)
    return value

def arrived(path):
    wait(lambda: os.path.exists(path))
    return path

def jsonl():
    lines = open(arrived("games/games.jsonl"), "rb")
    while True:
        line = b""
        while not line.endswith(b"\\n"):
            line += wait(lines.readline)
        yield line

def wal():
    database = sqlite3.connect(arrived("games/games.db"), timeout=600)
    wait(lambda: database.execute("SELECT name FROM sqlite_master").fetchall())
    for rowid in itertools.count(1):
        yield wait(lambda: database.execute("SELECT game FROM games WHERE rowid = ?", (rowid,)).fetchall())[0][0]

def files():
    for number in itertools.count():
        yield pathlib.Path(arrived(f"games/{number}.json")).read_text()

for number, content in enumerate({"jsonl": jsonl, "wal": wal, "files": files}[store]()):
    if number >= history - 1:
        game = json.loads(content)
        assert game["number"] == number
        print(f"game {number} after {time.time() - game['at']}", flush=True)
        pathlib.Path("checkpoint.tmp").write_text(str(number))
        os.rename("checkpoint.tmp", "checkpoint.json")
"""


class Row(NamedTuple):
    name: str
    median_seconds: float
    worst_seconds: float
    history_seconds: float  # from the history's last game until the learner had read it
    game_bytes: int
    bytes_per_game: dict[str, int]
    idle_bytes_per_second: int

    def __str__(self) -> str:
        missed = "  MISSED" * (self.worst_seconds > TARGET_SECONDS)
        costs = ", ".join(f"{name} {count / 1e3:.0f}" for name, count in self.bytes_per_game.items())
        return (
            f"median {self.median_seconds} s, worst {self.worst_seconds} s  [target: {TARGET_SECONDS} s]{missed}  "
            f"kB per game of {self.game_bytes // 1000} kB: {costs}; "
            f"idle {self.idle_bytes_per_second / 1e3:.0f} kB/s; the history took {self.history_seconds} s"
        )


class Meter:
    """Counts the hosts' traffic since its creation."""

    def __init__(self, lab: Lab) -> None:
        self._lab = lab
        self._before = self._counters()
        self._began = time.monotonic()

    def seconds(self) -> float:
        return time.monotonic() - self._began

    def rates(self) -> dict[str, float]:
        return {name: (count - self._before[name]) / self.seconds() for name, count in self._counters().items()}

    def _counters(self) -> dict[str, int]:
        return {
            "learner received": self._lab[LEARNER_HOST].received_bytes(),
            "player sent": self._lab[PLAYER_HOST].sent_bytes(),
            "learner sent": self._lab[LEARNER_HOST].sent_bytes(),
            "all sent": sum(host.sent_bytes() for host in self._lab.hosts.values()),
        }


def measure(lab: Lab, name: str, store: str, megabytes: int, games: int, *, has_copies: bool) -> Row:
    size = GAME_BYTES[store]
    history = max(1, megabytes * 1_000_000 // size)
    job = JOB.format(store=store, history=history, games=games, size=size, learner=LEARNER_HOST, player=PLAYER_HOST)
    files = {"p2p.yaml": job, "learn.py": LEARNER, "play.py": PLAYER}
    with closing(ComponentRun(lab, lab.laptop, f"{store}-{megabytes}", files)) as run:
        (history_seconds,) = delays(run, 1)
        if has_copies:
            wait_for_snapshots(run, history * size)
        idle = run.wait_until(lambda: idle_rates(lab))
        meter = Meter(lab)
        lab[PLAYER_HOST].path(f"/tmp/play-{run.ids['player']}").touch()
        last_game_at = time.time() + games - 1
        seconds = delays(run, 1 + games)[1:]
        if has_copies:  # a large open file gets a snapshot only every few minutes
            run.wait_until(lambda: all(copy["snapshot"]["at"] > last_game_at for copy in run.copies()))
        run.wait_until(lambda: idle_rates(lab))
        costs = {key: round((rate - idle[key]) * meter.seconds() / games) for key, rate in meter.rates().items()}
        assert {copy["attempt"] for copy in run.copies()} == {1}, run.describe()
    return Row(
        name=name,
        median_seconds=round(statistics.median(seconds), 1),
        worst_seconds=round(max(seconds), 1),
        history_seconds=round(history_seconds, 1),
        game_bytes=size,
        bytes_per_game=costs,
        idle_bytes_per_second=round(idle["all sent"]),
    )


def delays(run: ComponentRun, count: int) -> list[float]:
    """Wait until the learner has printed the delays of so many games."""

    def printed() -> list[float] | None:
        found = re.findall(r"game \d+ after (\S+)\n", run.output())
        return list(map(float, found)) if len(found) >= count else None

    return run.wait_until(printed)


def wait_for_snapshots(run: ComponentRun, history_bytes: int) -> None:
    """The first copies of the history must not count as the cost of new games."""

    def are_recorded() -> bool:
        learner, player = (copy["snapshot"] for copy in run.copies("learner", "player"))
        return learner is not None and player is not None and player["size"] >= history_bytes

    run.wait_until(are_recorded)


def idle_rates(lab: Lab) -> dict[str, float] | None:
    """The rates during the next seconds, unless files are being sent."""
    meter = Meter(lab)
    time.sleep(IDLE_SECONDS)
    rates = meter.rates()
    return rates if rates["all sent"] < QUIET_BYTES_PER_SECOND else None


def measure_in_new_lab(store: str, copies: int, options: argparse.Namespace) -> Iterator[Row]:
    """The largest history comes last, so that no row runs beside its clean-up."""
    with Lab(HOSTS, preinstalled=True) as lab:
        lab.inventory["settings"] = {"files": {"copies": copies}}
        lab.install()
        lab.up()
        make_leader(lab, lab[LEADER_HOST])
        lab.use(lab[LEADER_HOST])
        for megabytes in sorted(set(options.megabytes)):
            yield measure(
                lab,
                f"{store}, {megabytes} MB, files.copies {copies}",
                store,
                megabytes,
                options.games,
                has_copies=copies > 1,
            )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("stores", nargs="*", metavar="STORE", help=f"stores: {', '.join(GAME_BYTES)} (default: all)")
    parser.add_argument("--megabytes", type=int, nargs="+", default=[10, 1000], help="history sizes (default: 10 1000)")
    parser.add_argument("--copies", type=int, nargs="+", default=[2, 1], help="values of files.copies (default: 2 1)")
    parser.add_argument("--games", type=int, default=30, help="number of new games in each row (default: 30)")
    options = parser.parse_args()
    if unknown := set(options.stores) - GAME_BYTES.keys():
        parser.error(f"unknown store: {', '.join(sorted(unknown))}")
    if reason := why_not():
        sys.exit(reason)
    stores = options.stores or list(GAME_BYTES)
    rows = []
    for copies, store in product(options.copies, stores):
        for row in measure_in_new_lab(store, copies, options):
            rows.append(row)
            print(f"{row.name}: {row}", flush=True)
    missed = [row.name for row in rows if row.worst_seconds > TARGET_SECONDS]
    line = {"bench": "followed_games", "rows": [row._asdict() for row in rows], "missed": missed}
    report("A new game reaches the learner", [(row.name, str(row)) for row in rows], line)
    sys.exit(bool(missed))


if __name__ == "__main__":
    main()
