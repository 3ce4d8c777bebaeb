"""Each rank appends games to its own open shard. After a restart, all continue from the rank that has the fewest.

Usage: torchrun ... from_ranks.py GAMES_PER_SHARD MODE
"""

import sys
from pathlib import Path

import games
import torch
import torch.distributed as dist

GAMES_PER_SHARD = int(sys.argv[1])
MODE = sys.argv[2]  # in which a new shard is opened

dist.init_process_group("gloo")
rank = dist.get_rank()
folder = Path(f"out/rank-{rank}")
folder.mkdir(parents=True, exist_ok=True)
shards = [folder / f"games-{index:05}.bin" for index in range(games.COUNT // GAMES_PER_SHARD)]

fewest = torch.tensor(sum(file.stat().st_size for file in folder.iterdir()) // games.GAME_BYTES)
dist.all_reduce(fewest, dist.ReduceOp.MIN)
number = int(fewest)
remaining = shards[number // GAMES_PER_SHARD :]
for shard in reversed(remaining[1:]):
    shard.unlink(missing_ok=True)

for shard in remaining:
    kept = number % GAMES_PER_SHARD
    with shard.open("ab" if kept else MODE) as stream:
        stream.truncate(kept * games.GAME_BYTES)
        for _ in range(kept, GAMES_PER_SHARD):
            stream.write(games.play(number, player=rank))
            number += 1
            dist.barrier()

dist.destroy_process_group()
