"""Streams games into Parquet shards, one of which is always open. A progress file counts the finished shards."""

import json
from pathlib import Path

import games
import pyarrow as pa
import pyarrow.parquet as pq

GAMES_PER_SHARD = 50
SCHEMA = pa.schema([("number", pa.int64()), ("moves", pa.binary())])

progress = Path("out/progress.json")
progress.parent.mkdir(exist_ok=True)
finished = json.loads(progress.read_text())["shards"] if progress.exists() else 0

for shard in range(finished, games.COUNT // GAMES_PER_SHARD):
    with pq.ParquetWriter(f"out/games-{shard:05}.parquet", SCHEMA) as writer:
        for number in range(shard * GAMES_PER_SHARD, (shard + 1) * GAMES_PER_SHARD):
            writer.write_table(pa.table({"number": [number], "moves": [games.play(number)]}, SCHEMA))
    draft = progress.with_suffix(".tmp")
    draft.write_text(json.dumps({"shards": shard + 1}))
    draft.replace(progress)
