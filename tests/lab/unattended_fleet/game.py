"""The programs of the fleet: ``game.py play|train|gauntlet ARGUMENT...``. They cost little CPU time."""

import json
import os
import shutil
import sys
import time
from pathlib import Path

MOVES = 10  # a player writes its games in this many steps


def play(number, first_at, interval, seconds, files, file_bytes):
    """Batch `number` is due at a fixed time, so the players catch up after an outage or on a busy machine."""
    began = time.time()
    due_at = max(min(float(first_at) + int(number) * float(interval), began + float(seconds)), began)
    filling = os.urandom(int(file_bytes) - 16)
    Path("games").mkdir(exist_ok=True)
    for move in range(MOVES):
        for game in range(move, int(files), MOVES):
            Path(f"games/{game}.game").write_bytes(os.urandom(16) + filling)
        print(f"move {move} is played", flush=True)
        time.sleep(max(began + (due_at - began) * (move + 1) / MOVES - time.time(), 0))


def train(files, file_bytes):
    batches = list(Path("games").glob("*/games"))
    assert batches
    for batch in batches:
        assert [game.stat().st_size for game in batch.iterdir()] == [int(file_bytes)] * int(files), batch
    Path("net").mkdir(exist_ok=True)
    Path("net/weights").write_bytes(os.urandom(1 << 20))
    print(f"trained on {len(batches)} batches")


def gauntlet():
    """Three of four candidates win."""
    shutil.copytree("candidate/net", "net", copy_function=shutil.copyfile, dirs_exist_ok=True)
    win_rate = 0.6 if Path("net/weights").read_bytes()[0] % 4 else 0.4
    Path(os.environ["P2P_JOB_DIR"], "result.json").write_text(json.dumps({"win_rate": win_rate}))


if __name__ == "__main__":
    {"play": play, "train": train, "gauntlet": gauntlet}[sys.argv[1]](*sys.argv[2:])
