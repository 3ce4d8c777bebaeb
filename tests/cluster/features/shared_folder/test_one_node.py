"""What a follower has at its start, and what the user learns about a file that does not arrive."""

from __future__ import annotations

import sys
import time
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.support.cli import DONE, begin, p2pctl
from tests.support.nodes import wait_until
from tests.support.patience import HUNG, patient
from tests.support.ports import free_port

SAVES_AND_LISTENS = """
import pathlib, socket
pathlib.Path("models").mkdir(exist_ok=True)
pathlib.Path("models/latest.pt").write_text("weights")
server = socket.create_server(("127.0.0.1", {port}))
for _ in range(2):
    print(server.accept()[0].makefile().read())
"""
SENDS_ITS_FIRST_MODEL = """
import pathlib, socket
model = pathlib.Path("models/latest.pt")
content = model.read_bytes() if model.exists() else b"nothing"
socket.create_connection(("127.0.0.1", {port})).sendall(content)
"""
# Each run adds three games to each store. Its player continues after the games that it finds, as in one folder.
ADDS_GAMES = """
import os, pathlib, signal, sqlite3
player = os.environ["P2P_ARRAY_INDEX"]
games = pathlib.Path("games")
games.mkdir(exist_ok=True)
lines = open(games / f"{player}.jsonl", "a", buffering=1)
database = sqlite3.connect(games / f"{player}.db", isolation_level=None)
database.execute("PRAGMA journal_mode = WAL")
database.execute("CREATE TABLE IF NOT EXISTS games (game TEXT)")
first = len(list(games.glob(f"{player}-*.json")))
for number in range(first, first + 3):
    game = f"{player}-{number}"
    (games / f"{game}.json").write_text(game)
    print(game, file=lines)
    database.execute("INSERT INTO games VALUES (?)", (game,))
if player == "0":
    signal.pause()
"""
LISTS_GAMES = """
import contextlib, json, pathlib, sqlite3, time
games = pathlib.Path("games")

def rows(path):
    with contextlib.closing(sqlite3.connect(path)) as database:
        if not database.execute("SELECT name FROM sqlite_master").fetchall():
            return []
        return [game for (game,) in database.execute("SELECT game FROM games")]

def listing():
    return {
        "files": sorted(path.read_text() for path in games.glob("*.json")),
        "lines": sorted(game for path in games.glob("*.jsonl") for game in path.read_text().split()),
        "rows": sorted(game for path in games.glob("*.db") for game in rows(path)),
    }

start = listing()
model = pathlib.Path("model.pt")
wanted = 6 + (int(model.read_text()) if model.exists() else 0)
deadline = time.monotonic() + HUNG
while min(map(len, listing().values())) < wanted and time.monotonic() < deadline:
    time.sleep(0.1)
model.write_text(str(wanted))
print(json.dumps({"start": start, "end": listing(), "copies": [path.name for path in games.glob("*.copy*")]}))
""".replace("HUNG", str(HUNG))
# All copies have a counter of the same name. The learner consumes two games of each, and leaves the third.
COUNTS_GAMES = """
import os, pathlib, signal
player = os.environ["P2P_ARRAY_INDEX"]
counter = pathlib.Path("counter")
first = int(counter.read_text()) if counter.exists() else 10 * int(player)
counter.write_text(str(first + 3))
os.makedirs("games", exist_ok=True)
for number in range(first, first + 3):
    pathlib.Path(f"games/{number}").write_text("old rules")
if player == "0":
    signal.pause()
"""
CONSUMES_GAMES = """
import json, os, pathlib, time
left = pathlib.Path("left")
known = set(left.read_text().split()) if left.exists() else set()
while len(set(os.listdir("games")) - known) < 6:
    time.sleep(0.1)
games = {path.name: path.read_text() for path in pathlib.Path("games").iterdir()}
for name in games.keys() - {"2", "12"}:
    os.remove(f"games/{name}")
left.write_text("2 12")
print(json.dumps(games))
"""
KEEPS_A_FILE_OPEN = """
import os, time
os.makedirs(os.path.dirname("{path}"), exist_ok=True)
with open("{path}", "wb", buffering=0) as file:
    while True:
        file.write(bytes(range(256)))
        time.sleep(0.5)
"""


def write_project(folder: Path, **components: tuple[str, dict[str, Any]]) -> None:
    """Each component is given as its program and its keys in the job file."""
    entries = {}
    for name, (program, keys) in components.items():
        (folder / f"{name}.py").write_text(program)
        entries[name] = {"command": f"{sys.executable} {name}.py", **keys}
    (folder / "p2p.yaml").write_text(yaml.safe_dump({"components": entries}, sort_keys=False))


def test_players_start_with_the_model_that_was_saved_before_the_port_opened(running_node, tmp_path):
    port = free_port()
    players = {"count": 2, "needs": ["learner"], "follow": {"models": "learner"}}
    write_project(
        tmp_path,
        learner=(SAVES_AND_LISTENS.format(port=port), {"ports": [port]}),
        players=(SENDS_ITS_FIRST_MODEL.format(port=port), players),
    )
    said = p2pctl("run", via=running_node, cwd=tmp_path)
    assert (said.code, said.out.split()) == (DONE, ["weights", "weights"]), said.err


@pytest.mark.campaign("variants")
def test_continued_run_has_each_earlier_game_once_and_receives_the_new_ones(running_node, tmp_path):
    """One player has exited when the learner finishes, and the other still has its files open."""
    write_project(tmp_path, learner=(LISTS_GAMES, {"follow": {"games": "players"}}), players=(ADDS_GAMES, {"count": 2}))

    def each_store(count: int) -> dict[str, list[str]]:
        games = [f"{player}-{number}" for player in range(2) for number in range(count)]
        return {"files": games, "lines": games, "rows": games}

    first = p2pctl("run", via=running_node, cwd=tmp_path).json
    assert first["end"] == each_store(3)

    continued = p2pctl("run", via=running_node, cwd=tmp_path)
    assert "continuing players" in continued.err
    second = continued.json
    for store, earlier in each_store(3).items():
        assert [game for game in second["start"][store] if game in earlier] == earlier, store
    assert second["end"] == each_store(6)
    assert second["copies"] == []
    assert list(tmp_path.rglob("*.copy*")) == []


@pytest.mark.campaign("variants")
def test_continued_copies_have_their_own_files_and_the_users_changes(running_node, tmp_path):
    learner = {"follow": {"games": "players"}}
    write_project(tmp_path, learner=(CONSUMES_GAMES, learner), players=(COUNTS_GAMES, {"count": 2}))
    assert p2pctl("run", via=running_node, cwd=tmp_path).json.keys() == {"0", "1", "2", "10", "11", "12"}

    (tmp_path / "players.py").write_text(COUNTS_GAMES.replace("old rules", "new rules"))
    (tmp_path / "games/2").unlink()
    (tmp_path / "games/12").write_text("corrected")
    games = p2pctl("run", via=running_node, cwd=tmp_path).json
    assert games == {"12": "corrected"} | dict.fromkeys(["3", "4", "5", "13", "14", "15"], "new rules")


@pytest.mark.campaign("components")
@pytest.mark.parametrize(("writer", "path"), [("learner", "models/weights.bin"), ("players", "games/shard.bin")])
def test_binary_file_that_stays_open_is_named_within_a_minute(running_node, tmp_path, tmp_path_factory, writer, path):
    programs = dict.fromkeys(["learner", "players"], "import signal; signal.pause()")
    programs[writer] = KEEPS_A_FILE_OPEN.format(path=path)
    write_project(
        tmp_path,
        learner=(programs["learner"], {"follow": {"games": "players"}}),
        players=(programs["players"], {"count": 2, "follow": {"models": "learner"}}),
    )
    job = p2pctl("run", "--detach", via=running_node, cwd=tmp_path).id
    array = running_node.wait_for(job, "running")["component"]["ids"]["players"]
    began = time.monotonic()
    name = Path(path).name
    log = tmp_path_factory.mktemp("run") / "output"

    def is_named_by_run() -> bool:
        assert time.monotonic() - began < patient(60), log.read_text()
        return name in log.read_text()

    with log.open("wb") as output:
        run = begin("run", "--attach", job, via=running_node, cwd=tmp_path, stdout=output, stderr=output)
    try:
        wait_until(is_named_by_run)
        assert name in p2pctl("why", job, via=running_node).out
        records = [running_node.job(copy) for copy in (job, f"{array}.0", f"{array}.1")]
        warnings = [warning for record in records for warning in record["warning_details"]]
        assert "not_delivered" in [warning["code"] for warning in warnings if name in warning["message"]]
    finally:
        run.kill()
        run.wait()
        p2pctl("cancel", job, via=running_node)
