"""Pulls the arms of a bandit as the model suggests, and records the games in SQLite."""

import argparse
import json
import random
import sqlite3
from contextlib import closing
from pathlib import Path

RULES = "first"

parser = argparse.ArgumentParser()
parser.add_argument("--games", type=int, required=True)
games = parser.parse_args().games
model = json.loads(Path("model/weights.json").read_text())
with closing(sqlite3.connect("games.db")) as database, database:
    database.execute("CREATE TABLE games (arm, won)")
    for arm in random.choices(range(3), model["wins"], k=games):
        database.execute("INSERT INTO games VALUES (?, ?)", (arm, random.random() < (arm + 1) / 4))
print(json.dumps({"generation": model["generation"], "games": games, "rules": RULES}))
