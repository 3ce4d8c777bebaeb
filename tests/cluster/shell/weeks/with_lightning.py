"""PyTorch Lightning's command line, with its default logger and checkpoints."""

import torch
from lightning import LightningModule
from lightning.pytorch.cli import LightningCLI
from torch import nn
from torch.utils.data import DataLoader


class Regression(LightningModule):
    def __init__(self, rate: float = 0.1):
        super().__init__()
        self.save_hyperparameters()
        self.layer = nn.Linear(4, 1)
        self.points = torch.randn(16, 4)

    def train_dataloader(self):
        return DataLoader(self.points, batch_size=4)

    def test_dataloader(self):
        return DataLoader(self.points, batch_size=16)

    def training_step(self, points):
        loss = nn.functional.mse_loss(self.layer(points), points.sum(1, keepdim=True))
        self.log("loss", loss)
        return loss

    def test_step(self, points):
        print("test loss", self.training_step(points).item())

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), lr=self.hparams.rate)


torch.set_num_threads(1)
defaults = {"max_epochs": 2, "log_every_n_steps": 1, "enable_progress_bar": False, "enable_model_summary": False}
LightningCLI(Regression, trainer_defaults=defaults, seed_everything_default=0)
