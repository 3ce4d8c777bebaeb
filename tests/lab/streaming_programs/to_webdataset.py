"""Streams games into tar shards, one of which is always open. After a restart, it writes the last shard again."""

from pathlib import Path

import games
import webdataset

GAMES_PER_SHARD = 60

out = Path("out")
out.mkdir(exist_ok=True)
last = max((int(file.stem.partition("-")[2]) for file in out.glob("games-*.tar")), default=0)

with webdataset.ShardWriter("out/games-%05d.tar", maxcount=GAMES_PER_SHARD, start_shard=last, mtime=1) as writer:
    for number in range(last * GAMES_PER_SHARD, games.COUNT):
        writer.write({"__key__": f"{number:08}", "moves": games.play(number)})
