"""A plain PyTorch loop that overwrites ``model.pt`` and ``optimizer.pt`` in place."""

import time
from pathlib import Path

import pace
import torch
from torch import nn

torch.set_num_threads(1)
torch.manual_seed(0)
model = nn.Sequential(nn.Linear(16, 256), nn.Tanh(), nn.Linear(256, 1))
optimizer = torch.optim.Adam(model.parameters())
out = Path("out")
out.mkdir(exist_ok=True)

start = 0
if (out / "model.pt").exists():
    saved = torch.load(out / "model.pt")
    start = saved["step"]
    model.load_state_dict(saved["model"])
    optimizer.load_state_dict(torch.load(out / "optimizer.pt"))
    assert all(state["step"] == start for state in optimizer.state.values()), "the files are from different saves"

with (out / "loss.csv").open("a", buffering=1) as log:
    for step in range(start, pace.SAVES * pace.STEPS_PER_SAVE):
        pace.before_step(step, seconds=0.95)
        points = torch.randn(32, 16, generator=torch.Generator().manual_seed(step))
        loss = nn.functional.mse_loss(model(points), points.sum(1, keepdim=True).sin())
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        log.write(f"{step},{loss.item()}\n")
        if (step + 1) % pace.STEPS_PER_SAVE == 0:
            torch.save({"step": step + 1, "model": model.state_dict()}, out / "model.pt")
            if not pace.HURRY.exists():
                time.sleep(0.5)  # simulates copying a large optimizer state from the GPU
            torch.save(optimizer.state_dict(), out / "optimizer.pt")

torch.save(model.state_dict(), out / "final.pt")
