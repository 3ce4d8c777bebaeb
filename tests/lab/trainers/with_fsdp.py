"""A model that is sharded over the ranks, each of which saves its own shard. Usage: torchrun ... with_fsdp.py SAVES"""

import sys
from pathlib import Path

import pace
import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp
from torch import nn
from torch.distributed.checkpoint.state_dict import get_state_dict, set_state_dict
from torch.distributed.fsdp import fully_shard

torch.set_num_threads(1)
torch.manual_seed(0)
dist.init_process_group("gloo")
model = fully_shard(nn.Sequential(nn.Linear(16, 256), nn.Tanh(), nn.Linear(256, 2)))
optimizer = torch.optim.Adam(model.parameters())


def state():
    return dict(zip(("model", "optimizer"), get_state_dict(model, optimizer), strict=True))


# Only rank 0 writes `.metadata`, after every shard is complete. Each rank reads it, as it would from a shared disk.
start = max((int(file.parent.name) for file in Path("out").glob("*/.metadata")), default=0)
if start:
    saved = state()
    dcp.load(saved, checkpoint_id=f"out/{start}")
    set_state_dict(model, optimizer, model_state_dict=saved["model"], optim_state_dict=saved["optimizer"])

for step in range(start, int(sys.argv[1]) * pace.STEPS_PER_SAVE):
    pace.before_step(step, seconds=0.5)
    points = torch.randn(32, 16, generator=torch.Generator().manual_seed(2 * step + dist.get_rank()))
    optimizer.zero_grad()
    nn.functional.mse_loss(model(points), points[:, :2].sin()).backward()
    optimizer.step()
    if (step + 1) % pace.STEPS_PER_SAVE == 0:
        dcp.save(state(), checkpoint_id=f"out/{step + 1}")

dist.barrier()
dist.destroy_process_group()
