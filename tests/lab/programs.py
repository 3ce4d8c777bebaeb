"""The programs that lose their host in the lab. The command lines of public trainers come from their docs page.

Each public trainer has its best value at its first save, so the attempts after a power cut must preserve it.
"""

from __future__ import annotations

import json
import re
import sqlite3
from collections.abc import Callable, Mapping
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path

from tests.lab import packages
from tests.lab.machine import Folder
from tests.support.sources.documents import FENCE, Page

PAGE = "docs/guides/trainers.md"
SOURCES = {file.name: file.read_text() for file in Path(__file__).with_name("trainers").glob("*.py")}
PACED = {"sitecustomize.py": SOURCES["pace_optimizers.py"]}


@dataclass(frozen=True, kw_only=True)
class Program:
    name: str
    submit: str  # the whole ``p2pctl run`` or ``p2pctl submit`` command
    files: Mapping[str, str] = field(repr=False)
    environment: Callable[[], str] = packages.frameworks
    is_confined: bool = False  # whether a member submits it, and not the admin
    prepare: str = ""  # one of `files`, which generates the program's input on the laptop
    weights: str = ""  # the file with its final weights, if they must equal those of an undisturbed run
    metric: str = ""  # as for ``fetch --best``
    best_model: Callable[[Folder], float] | None = None  # checks the fetched files, and returns the best model's value


def documented(name: str, title: str, files: Mapping[str, str], **fields) -> Program:
    """The program with the command line, the ``config.yaml`` and the Python under this title of the page.
    A member runs it."""
    (section,) = (text for text in Page(PAGE).text.split("\n## ") if text.startswith(title))
    blocks = {language: text for _, language, text in FENCE.findall(section)}
    assert blocks.get("python", "") in files.get("train.py", ""), f"{name} differs from {PAGE}"
    config = {"config.yaml": blocks["yaml"]} if "yaml" in blocks else {}
    return Program(name=name, submit=blocks["bash"].strip(), files={**files, **config}, is_confined=True, **fields)


def value_in_name(file: Path) -> float:
    return float(re.search(r"\d+\.\d+", file.name)[0])


def best_of_lightning(fetched):
    """If Lightning notices that its folder has moved, it forgets both files and writes others beside them."""
    assert [file.name for file in fetched.path("out").glob("last*")] == ["last.ckpt"]
    (best,) = fetched.path("out").glob("best-*.ckpt")
    return value_in_name(best)


def best_of_transformers(fetched):
    out = fetched.path("out")
    best, last = sorted(out.glob("checkpoint-*"), key=lambda folder: int(folder.name.partition("-")[2]))
    state = json.loads((last / "trainer_state.json").read_text())
    assert state["global_step"] == state["max_steps"]
    assert state["best_model_checkpoint"] == f"out/{best.name}"
    assert (out / "model.safetensors").read_bytes() == (best / "model.safetensors").read_bytes()
    return state["best_metric"]


def best_of_rl_zoo(fetched):
    first, second = sorted(fetched.path("out/ppo").glob("MyEnv-v0_*"))
    assert (first / "best_model.zip").exists() and (second / "MyEnv-v0.zip").exists()
    return evaluate(fetched, "numpy", f"numpy.load('out/ppo/{first.name}/evaluations.npz')['results'].mean(1).max()")


def best_of_keras(fetched):
    return min(map(value_in_name, fetched.path("out").glob("best-*.keras")))


def best_of_orbax(fetched):
    best, _last = sorted(fetched.path("out").iterdir(), key=lambda folder: int(folder.name))
    return json.loads((best / "metrics/metrics").read_text())["val_loss"]


def best_of_ultralytics(fetched):
    assert [folder.name for folder in fetched.path("runs/classify").iterdir()] == ["train"]
    saved = "torch.load('runs/classify/train/weights/best.pt', weights_only=False)"
    return evaluate(fetched, "torch", f"{saved}['train_metrics']['metrics/accuracy_top1']")


def best_of_optuna(fetched):
    with closing(sqlite3.connect(":memory:")) as study:
        study.deserialize(fetched.path("out/study.db").read_bytes())
        assert study.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        return study.execute("SELECT min(value) FROM trial_values").fetchone()[0]


def evaluate(folder, module, expression):
    python = f"YOLO_OFFLINE=true {packages.trainers()}/bin/python"
    return float(folder.run(f'{python} -c "import {module}; print({expression})"').split()[-1])


TORCH = Program(
    name="torch",
    submit="p2pctl submit --working-dir . --output out -- python train.py",
    files={"train.py": SOURCES["with_torch.py"]},
    weights="out/final.pt",
)
LIGHTNING = documented(
    "lightning",
    "Lightning",
    {"train.py": SOURCES["with_lightning.py"]},
    weights="out/final.pt",
    metric="val_loss:min",
    best_model=best_of_lightning,
)
TRANSFORMERS = documented(
    "transformers",
    "Hugging Face Trainer",
    {"train.py": SOURCES["with_transformers.py"]},
    weights="out/checkpoint-{steps}/model.safetensors",
    metric="eval_loss:min",
    best_model=best_of_transformers,
)
TRL = documented(
    "trl",
    "TRL",
    {"prepare.py": SOURCES["for_trl.py"], **PACED},
    environment=packages.trainers,
    prepare="prepare.py",
    metric="eval_loss:min",
    best_model=best_of_transformers,
)
RL_ZOO = documented(
    "rl_zoo3",
    "RL Baselines3 Zoo",
    {"my_envs.py": SOURCES["for_rl_zoo.py"], **PACED},
    environment=packages.trainers,
    prepare="my_envs.py",
    metric="reward:max",
    best_model=best_of_rl_zoo,
)
KERAS = documented(
    "keras",
    "Keras",
    {"train.py": SOURCES["with_keras.py"]},
    environment=packages.trainers,
    metric="val_loss:min",
    best_model=best_of_keras,
)
ORBAX = documented(
    "orbax",
    "Orbax",
    {"train.py": SOURCES["with_orbax.py"]},
    environment=packages.trainers,
    metric="val_loss:min",
    best_model=best_of_orbax,
)
ULTRALYTICS = documented(
    "ultralytics",
    "Ultralytics",
    {"prepare.py": SOURCES["for_ultralytics.py"], **PACED},
    environment=packages.trainers,
    prepare="prepare.py",
    metric="top1:max",
    best_model=best_of_ultralytics,
)
OPTUNA = documented(
    "optuna",
    "Optuna",
    {"train.py": SOURCES["with_optuna.py"]},
    environment=packages.trainers,
    metric="value:min",
    best_model=best_of_optuna,
)
PUBLIC = (LIGHTNING, TRANSFORMERS, TRL, RL_ZOO, KERAS, ORBAX, ULTRALYTICS, OPTUNA)
