"""Writes the sample files in this folder with the real libraries. Usage: writers.py FOLDER

The samples are from PyTorch, tensorboardX, Lightning 2.6 and Transformers 5.27. Checkpoints are not kept.
"""

import logging
import os
import sys
from pathlib import Path

import lightning
import tensorboardX
import torch
import transformers
from lightning.pytorch.loggers import CSVLogger, TensorBoardLogger
from torch.utils.tensorboard import SummaryWriter

os.chdir(sys.argv[1])
logging.disable(logging.WARNING)
torch.manual_seed(0)

with SummaryWriter("torch") as writer:
    for step in range(3):
        writer.add_scalar("loss", 1 / 10**step, step)
        writer.add_scalar("tensor/float", step + 0.1, step, new_style=True)
        writer.add_scalar("tensor/double", step + 0.123456789012, step, new_style=True, double_precision=True)
        writer.add_scalars("acc", {"train": step / 2, "val": step / 4}, step)
    writer.add_scalar("loss", float("nan"), 300)
    writer.add_text("note", "text")
    writer.add_histogram("weights", torch.arange(4.0), bins=2)

with tensorboardX.SummaryWriter("tensorboardx") as writer:
    for step in range(3):
        writer.add_scalar("x/loss", 1 / 10**step, step)
        writer.add_scalars("f1", {"train": step / 2, "val": step / 4}, step)


class Module(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(1, 1)

    def training_step(self, batch):
        self.log("train_loss", 8.0 - self.global_step)
        return self.layer(batch).sum()

    def validation_step(self, batch):
        self.log("val_loss", 1 / (self.current_epoch + 1))

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), 0.1)


class CopyingLogger(CSVLogger):
    """Keeps the file as it was before the column of the first validation was added."""

    def save(self):
        super().save()
        file = Path(self.experiment.metrics_file_path)
        if file.exists() and b"val_loss" not in file.read_bytes():
            Path("metrics-before-validation.csv").write_bytes(file.read_bytes())


batches = torch.utils.data.DataLoader(torch.ones(2, 1))
loggers = [CopyingLogger(".", flush_logs_every_n_steps=1), TensorBoardLogger(".", name="lightning_tb")]
trainer = lightning.Trainer(max_epochs=2, logger=loggers, log_every_n_steps=1, enable_checkpointing=False)
trainer.fit(Module(), batches, batches)


class Model(torch.nn.Linear):
    def forward(self, x, labels):
        return {"loss": (super().forward(x) - labels).pow(2).mean()}


rows = [{"x": torch.ones(1), "labels": torch.ones(1)}] * 8
arguments = transformers.TrainingArguments(
    "trainer", max_steps=4, logging_steps=1, eval_strategy="steps", eval_steps=2, save_steps=2, learning_rate=0.1
)
transformers.Trainer(Model(1, 1), arguments, train_dataset=rows, eval_dataset=rows).train()
