"""Runs the real launcher of DeepSpeed, or vLLM's real parser of CUDA_VISIBLE_DEVICES, without PyTorch.

As ``sitecustomize`` beside one of these packages, it replaces everything that their code imports with stand-ins.
$COUNTED_EARLY imitates a PyTorch that has cached its number of GPUs before the launcher removes the variable.
"""

import importlib.machinery
import os
import sys
import types
from pathlib import Path
from unittest.mock import MagicMock

REAL = ("deepspeed.launcher", "vllm.platforms.interface")
PACKAGES = ("deepspeed", "vllm", "vllm.platforms")  # whose own modules would import everything
GPUS = 4


def count_gpus():
    visible = os.environ.get("CUDA_VISIBLE_DEVICES")
    return GPUS if visible is None else len(visible.split(","))


class Accelerator:
    early = count_gpus() if os.environ.get("COUNTED_EARLY") else None

    def device_count(self):
        return self.early or count_gpus()

    def visible_devices_envs(self):
        return ["CUDA_VISIBLE_DEVICES"]

    def set_visible_devices_envs(self, env, ids):
        env["CUDA_VISIBLE_DEVICES"] = ",".join(map(str, ids))


KNOWN = {"get_accelerator": Accelerator, "TORCH_DISTRIBUTED_DEFAULT_PORT": 29500, "DLTS_POD_ENV_PATH": "/absent"}
KNOWN |= {"CROSS_RANK": "CROSS_RANK", "CROSS_SIZE": "CROSS_SIZE"}


class StandIns:
    def find_spec(self, name, path=None, target=None):
        if name.partition(".")[0] in ("deepspeed", "vllm", "torch", "numpy", "psutil") and not name.startswith(REAL):
            return importlib.machinery.ModuleSpec(name, self, is_package=True)
        return None

    def create_module(self, spec):
        return types.ModuleType(spec.name)

    def exec_module(self, module):
        if module.__name__ in PACKAGES:
            module.__path__ = [str(Path(__file__).parent.joinpath(*module.__name__.split(".")))]
        module.__getattr__ = lambda name: KNOWN.get(name) or MagicMock()


sys.meta_path.insert(0, StandIns())
