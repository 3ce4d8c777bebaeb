"""The versions of the third-party Python packages that the lab installs, so that a new release cannot break a test.

Each of the `SETS` lists requirements that can be installed together. The file of the same name in this folder pins
them and all their dependencies. ``scripts/constraints`` rewrites these files.
"""

from __future__ import annotations

import hashlib
import tomllib
from functools import cache
from pathlib import Path

from tests.support.repository import ROOT

FOLDER = Path(__file__).parent
_PYPROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))

NODE = ("pip", *_PYPROJECT["project"]["dependencies"])
PROJECT = (
    *(*NODE, "setuptools", "wheel", "editables", *_PYPROJECT["build-system"]["requires"]),
    "orjson",  # for 0.6.0, which the upgrade tests install
    *_PYPROJECT["project"]["optional-dependencies"]["examples"],
)
PYTORCH = ("torch==2.13.0", "numpy")
HUGGING_FACE = ("transformers==5.27.1", "accelerate==1.16.0")
FRAMEWORKS = (*PYTORCH, *HUGGING_FACE, "lightning==2.6.6", "jsonargparse[signatures]<5")
TRAINERS = (
    *("torch==2.14.1", "torchvision==0.29.1"),  # PyPI's torchvision does not work with a CPU build of PyTorch
    *(*HUGGING_FACE, "trl==1.20.0", "rl_zoo3==2.9.2", "ultralytics==8.4.190", "optuna==5.1.0"),
    *("jax==0.10.2", "keras==3.16.0", "orbax-checkpoint==0.12.13"),
    "pillow<12",  # rl_zoo3 brings moviepy, which has this limit. pip gives up before it finds that out.
)
OPTUNA_OVER_GRPC = ("optuna==5.1.0", "grpcio", "protobuf")
FLOWER = ("flwr==1.42.0",)
SHARD_WRITERS = ("pyarrow==27.0.0", "webdataset==1.0.2")
KATAGO_SCRIPTS = (PYTORCH[0], "numpy==2.2.6", "packaging", "psutil", "scipy", "sgfmill")  # shuffle.py needs NumPy < 2.3
SMALL_SLURM_CLIENTS = ("submitit==1.5.4", "dask-jobqueue==0.9.0")
LARGE_SLURM_CLIENTS = ("parsl==2026.10.26", "snakemake==9.27.2", "snakemake-executor-plugin-slurm==2.8.0")

SETS = {
    "common": (
        *(*PROJECT, *FRAMEWORKS, *OPTUNA_OVER_GRPC, *SHARD_WRITERS, *SMALL_SLURM_CLIENTS),
        *("dask", "dask[distributed]", "dask[distributed,dataframe]", "ray", "ray[data]", "jax==0.10.2"),
        *("hydra-core", "joblib", "jupyterlab", "optuna", "peft==0.22.0", "scikit-learn", "six", "submitit", "sympy"),
    ),
    # Each of these conflicts with a version in the common set.
    "flower": FLOWER,
    "katago": KATAGO_SCRIPTS,
    "old-idna": ("idna==2.10",),
    "s3": ("s3fs",),
    "slurm-clients": LARGE_SLURM_CLIENTS,
    "trainers": TRAINERS,
}


def file_of(name: str) -> Path:
    return FOLDER / f"{name}.txt"


def constraints_for(*requirements: str) -> Path:
    """Return the constraints file of the first set that has all these requirements."""
    for name, members in SETS.items():
        if set(requirements) <= set(members):
            return file_of(name)
    raise LookupError(f"{', '.join(requirements)}: add these to a set in tests/pins, and run `python -m tests.pins`")


@cache
def digest() -> str:
    """Return a name for the current pins, which changes whenever one of them does."""
    return hashlib.sha256(b"".join(file_of(name).read_bytes() for name in SETS)).hexdigest()[:8]
