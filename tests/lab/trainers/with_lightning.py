"""PyTorch Lightning with a checkpoint after each epoch and a CSV log that grows. Usage: with_lightning.py SAVES"""

import sys

import lightning
import pace
import torch
from lightning.pytorch.callbacks import ModelCheckpoint
from lightning.pytorch.loggers import CSVLogger
from torch import nn
from torch.utils.data import DataLoader


class Regression(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layers = nn.Sequential(nn.Linear(16, 256), nn.Tanh(), nn.Linear(256, 1))

    def training_step(self, points):
        pace.before_step(self.global_step)
        loss = nn.functional.mse_loss(self.layers(points), points.sum(1, keepdim=True).sin())
        self.log("loss", loss)
        return loss

    def configure_optimizers(self):
        return torch.optim.Adam(self.parameters())


torch.set_num_threads(1)
lightning.seed_everything(0)
model = Regression()
# Lightning does not restore random generators, so only a run without shuffling and dropout resumes deterministically.
batches = DataLoader(torch.randn(32 * pace.STEPS_PER_SAVE, 16), batch_size=32)
trainer = lightning.Trainer(
    max_epochs=int(sys.argv[1]),
    callbacks=[ModelCheckpoint("out/checkpoints", save_last=True)],
    logger=CSVLogger("out", flush_logs_every_n_steps=1),
    log_every_n_steps=1,
    enable_progress_bar=False,
)
trainer.fit(model, batches, ckpt_path="last")
torch.save(model.state_dict(), "out/final.pt")
