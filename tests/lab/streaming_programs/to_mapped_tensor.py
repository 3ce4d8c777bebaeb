"""Fills a replay buffer through a memory map, and never flushes it. A second mapped file counts the finished rows."""

from pathlib import Path

import games
import torch

Path("out").mkdir(exist_ok=True)
replay = torch.from_file("out/replay.bin", shared=True, size=games.COUNT * games.GAME_BYTES, dtype=torch.uint8)
rows = replay.view(games.COUNT, games.GAME_BYTES)
finished = torch.from_file("out/rows.bin", shared=True, size=1, dtype=torch.int64)

for number in range(int(finished), games.COUNT):
    rows[number] = torch.frombuffer(bytearray(games.play(number)), dtype=torch.uint8)
    finished[0] = number + 1
