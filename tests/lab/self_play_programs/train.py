"""Adds the wins of the new games to the model."""

import json
import sqlite3
from contextlib import closing
from pathlib import Path

previous = Path("model/weights.json")
model = json.loads(previous.read_text()) if previous.exists() else {"generation": 0, "games": 0, "wins": [1, 1, 1]}
for file in Path("games").glob("*/games.db"):
    with closing(sqlite3.connect(file)) as database:
        for arm, won in database.execute("SELECT arm, won FROM games"):
            model["wins"][arm] += won
            model["games"] += 1
model["generation"] += 1
Path("weights.json").write_text(json.dumps(model))
print(json.dumps(model))
