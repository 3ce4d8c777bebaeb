"""A PyTorch Lightning program with the default logger and checkpoints. It knows nothing about the cluster."""

import argparse

import lightning
import torch
from torch import nn
from torch.utils.data import DataLoader


class Regression(lightning.LightningModule):
    def __init__(self, lr, width):
        super().__init__()
        self.save_hyperparameters()
        self.layers = nn.Sequential(nn.Linear(4, width), nn.Tanh(), nn.Linear(width, 1))

    def training_step(self, points):
        return nn.functional.mse_loss(self.layers(points), points.sum(1, keepdim=True).sin())

    def validation_step(self, points):
        self.log("val_loss", self.training_step(points))

    def configure_optimizers(self):
        return torch.optim.Adam(self.parameters(), self.hparams.lr)


parser = argparse.ArgumentParser()
parser.add_argument("--lr", type=float, required=True)
parser.add_argument("--width", type=int, required=True)
args = parser.parse_args()

torch.set_num_threads(1)
lightning.seed_everything(0)
train, validation = (DataLoader(torch.randn(size, 4), batch_size=32) for size in (320, 64))
trainer = lightning.Trainer(max_epochs=5, default_root_dir="out", enable_progress_bar=False)
trainer.fit(Regression(args.lr, args.width), train, validation)
