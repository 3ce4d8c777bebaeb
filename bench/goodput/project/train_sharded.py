"""Like ``train.py``, but saves as Hugging Face's Trainer does: a new folder each time, with one shard for each rank.

It keeps the last two folders. Usage: train_sharded.py NAME STEPS MEGABYTES SECONDS_PER_SAVE
"""

import os
import shutil
import sys
import time
import zlib
from pathlib import Path

import torch
import torch.distributed as dist
from gpu import Gpu  # type: ignore[import-not-found]
from torch import nn

OUT = Path("out")


def checkpoints() -> list[Path]:
    return sorted(OUT.glob("checkpoint-*"))


def main(name: str, steps: int, megabytes: int, seconds_per_save: int) -> None:
    rank, ranks = int(os.environ.get("RANK", "0")), int(os.environ.get("WORLD_SIZE", "1"))
    gpu = Gpu(name, rank)
    torch.set_num_threads(1)
    torch.manual_seed(zlib.crc32(name.encode()))
    model = nn.Sequential(nn.Linear(16, 32), nn.Tanh(), nn.Linear(32, 1))
    optimizer = torch.optim.Adam(model.parameters())
    if checkpoints():
        saved = torch.load(checkpoints()[-1] / f"shard-{rank}.pt")
        start, table = saved["step"], saved["table"]
        model.load_state_dict(saved["model"])
        optimizer.load_state_dict(saved["optimizer"])
    else:
        torch.manual_seed(zlib.crc32(f"{name} {rank}".encode()))
        start, table = 0, torch.rand(megabytes * 250_000 // 16 // ranks, 16)
    if ranks > 1:
        dist.init_process_group("gloo")
    forward = nn.parallel.DistributedDataParallel(model) if ranks > 1 else model

    OUT.mkdir(exist_ok=True)
    saved_at = time.monotonic()
    for step in range(start, steps):
        gpu.compute(step)
        points = table[torch.randint(len(table), (8,), generator=torch.Generator().manual_seed(2 * step + rank))]
        loss = nn.functional.mse_loss(forward(points), points.sum(1, keepdim=True).sin())
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        if step % (5 * seconds_per_save) == 0:
            table.mul_(0.999)  # so that consecutive checkpoints share no blocks
        print(f"step {step + 1} loss {loss.item():.5f}", flush=True)
        is_due = torch.tensor(time.monotonic() - saved_at >= seconds_per_save, dtype=torch.uint8)
        if ranks > 1:
            dist.broadcast(is_due, 0)
        if is_due:
            saved_at, folder = time.monotonic(), OUT / f"checkpoint-{step + 1:06}"
            folder.mkdir(exist_ok=True)
            state = {"step": step + 1, "table": table, "model": model.state_dict(), "optimizer": optimizer.state_dict()}
            torch.save(state, folder / f"shard-{rank}.pt")
            if ranks > 1:
                dist.barrier()
            for old in checkpoints()[:-2]:
                shutil.rmtree(old, ignore_errors=True)

    if rank == 0:
        torch.save({"table": table, "model": model.state_dict()}, "out/weights.pt")
    if ranks > 1:
        dist.barrier()
        dist.destroy_process_group()


if __name__ == "__main__":
    main(sys.argv[1], *map(int, sys.argv[2:]))
