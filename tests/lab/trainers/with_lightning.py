"""PyTorch Lightning's command line. The validation data differ from the training data, so an early epoch is best."""

import pace
import torch
from lightning import LightningModule
from lightning.pytorch.cli import LightningCLI
from torch import nn
from torch.utils.data import DataLoader


class Regression(LightningModule):
    def __init__(self):
        super().__init__()
        self.layers = nn.Sequential(nn.Linear(16, 256), nn.Tanh(), nn.Linear(256, 1))
        self.points = torch.randn(32 * pace.STEPS_PER_SAVE, 16)

    def train_dataloader(self):
        # Lightning does not restore random generators, so only a run without shuffling resumes deterministically.
        return DataLoader(self.points, batch_size=32)

    def val_dataloader(self):
        return DataLoader(self.points, batch_size=len(self.points))

    def training_step(self, points):
        pace.before_step(self.global_step)
        loss = nn.functional.mse_loss(self.layers(points), points.sum(1, keepdim=True))
        self.log("loss", loss)
        return loss

    def validation_step(self, points):
        self.log("val_loss", nn.functional.mse_loss(self.layers(points), points.sum(1, keepdim=True) / 8))

    def configure_optimizers(self):
        return torch.optim.Adam(self.parameters())


torch.set_num_threads(1)
defaults = {"max_epochs": pace.SAVES, "log_every_n_steps": 1, "enable_progress_bar": False}
cli = LightningCLI(Regression, trainer_defaults=defaults, seed_everything_default=0)
torch.save(cli.model.state_dict(), "out/final.pt")
