"""A plain PyTorch loop that resumes from its checkpoint. Usage: train.py NAME STEPS MEGABYTES SECONDS_PER_SAVE"""

import os
import sys
import time
import zlib
from pathlib import Path

import torch
import torch.distributed as dist
from gpu import Gpu  # type: ignore[import-not-found]
from torch import nn

CHECKPOINT = Path("out/checkpoint.pt")


def main(name: str, steps: int, megabytes: int, seconds_per_save: int) -> None:
    rank, is_gang = int(os.environ.get("RANK", "0")), int(os.environ.get("WORLD_SIZE", "1")) > 1
    gpu = Gpu(name, rank)
    torch.set_num_threads(1)
    torch.manual_seed(zlib.crc32(name.encode()))
    model = nn.Sequential(nn.Linear(16, 32), nn.Tanh(), nn.Linear(32, 1))
    optimizer = torch.optim.Adam(model.parameters())
    if CHECKPOINT.exists():
        saved = torch.load(CHECKPOINT)
        start, table = saved["step"], saved["table"]
        model.load_state_dict(saved["model"])
        optimizer.load_state_dict(saved["optimizer"])
    else:
        start, table = 0, torch.rand(megabytes * 250_000 // 16, 16)  # the bulk of a model, at little cost per step
    if is_gang:
        dist.init_process_group("gloo")
    forward = nn.parallel.DistributedDataParallel(model) if is_gang else model

    CHECKPOINT.parent.mkdir(exist_ok=True)
    saved_at = time.monotonic()
    for step in range(start, steps):
        gpu.compute(step)
        points = table[torch.randint(len(table), (8,), generator=torch.Generator().manual_seed(2 * step + rank))]
        loss = nn.functional.mse_loss(forward(points), points.sum(1, keepdim=True).sin())
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        if step % (10 * seconds_per_save) == 0:
            table.mul_(0.999)  # so that consecutive checkpoints share no blocks
        print(f"step {step + 1} loss {loss.item():.5f}", flush=True)
        if rank == 0 and time.monotonic() - saved_at >= seconds_per_save:
            saved_at = time.monotonic()
            state = {"step": step + 1, "table": table, "model": model.state_dict(), "optimizer": optimizer.state_dict()}
            torch.save(state, CHECKPOINT.with_suffix(".tmp"))
            CHECKPOINT.with_suffix(".tmp").replace(CHECKPOINT)

    if rank == 0:
        torch.save({"table": table, "model": model.state_dict()}, "out/weights.pt")
    if is_gang:
        dist.barrier()
        dist.destroy_process_group()


if __name__ == "__main__":
    main(sys.argv[1], *map(int, sys.argv[2:]))
