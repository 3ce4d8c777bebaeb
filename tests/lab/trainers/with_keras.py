"""Keras on JAX. The validation data differ from the training data, so an early epoch is best."""

import os
from pathlib import Path

os.environ["KERAS_BACKEND"] = "jax"

import keras
import numpy as np
import pace


class Pace(keras.callbacks.Callback):
    def on_train_batch_begin(self, batch, logs=None):
        pace.before_step(int(self.model.optimizer.iterations.numpy()))


keras.utils.set_random_seed(0)
points = np.random.default_rng(0).normal(size=(32 * pace.STEPS_PER_SAVE, 16))
sums = points.sum(1, keepdims=True)
model = keras.Sequential([keras.Input((16,)), keras.layers.Dense(256, "tanh"), keras.layers.Dense(1)])
model.compile("adam", "mse")
Path("out").mkdir(exist_ok=True)
callbacks = [
    keras.callbacks.BackupAndRestore("out/backup"),
    keras.callbacks.ModelCheckpoint("out/best-{val_loss:.6f}.keras", save_best_only=True),
    keras.callbacks.CSVLogger("out/metrics.csv", append=True),
]
model.fit(
    points, sums, epochs=pace.SAVES, validation_data=(points, sums / 8), callbacks=[*callbacks, Pace()], verbose=2
)
