"""Writes the input of ``yolo classify train``. The validation images have the opposite labels, so epoch 1 is best."""

import random
from pathlib import Path

import pace
from PIL import Image

random.seed(0)
for split, count in (("train", 2 * pace.STEPS_PER_SAVE), ("val", 8)):
    for label in (0, 1):
        folder = Path(f"images/{split}/{label}")
        folder.mkdir(parents=True)
        for number in range(count):
            is_blue = label == (split == "train")
            colour = [random.randrange(64) for _ in range(3)]
            colour[2 if is_blue else 0] += 190
            Image.new("RGB", (32, 32), tuple(colour)).save(folder / f"{number}.png")

Path("model-cls.yaml").write_text("""\
nc: 2
backbone: [[-1, 1, Conv, [8, 3, 4]], [-1, 1, Conv, [8, 3, 4]]]
head: [[-1, 1, Classify, [nc]]]
""")
Path("settings.yaml").write_text(f"""\
epochs: {pace.SAVES}
imgsz: 32
batch: 4
nbs: 4
optimizer: Adam
lr0: 0.0001
warmup_epochs: 0
auto_augment: null
plots: false
""")
