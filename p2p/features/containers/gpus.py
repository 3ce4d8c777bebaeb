"""The options that give a container only the GPUs of its job."""

from __future__ import annotations

import re
import shutil
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

CDI_FOLDERS = ("/etc/cdi", "/var/run/cdi")
CDI_KIND = "nvidia.com/gpu"
_DEVICE_NAME = re.compile(r"""["']?\bname["']?\s*:\s*["']?([\w:./-]+)""")  # in YAML and in JSON


class GpuAccess(NamedTuple):
    """How an engine passes GPUs: by the names in CDI specifications, or else with its own option."""

    cdi_names: frozenset[str] = frozenset()
    option: str = ""  # Docker's --gpus, or Apptainer's --nv

    def __bool__(self) -> bool:
        return bool(self.cdi_names or self.option)

    @property
    def hides_others(self) -> bool:
        """Whether the container sees only its own GPUs, which are then numbered from 0."""
        return self.option != "--nv"

    def options(self, uuids: Sequence[str], indexes: Sequence[str]) -> list[str]:
        """`indexes` are those of nvidia-smi, or empty if they are unknown."""
        if self.option == "--nv":
            return ["--nv"] if uuids else []
        # CUDA images ask for all GPUs with this variable, and get them where NVIDIA's runtime is the default.
        none = ["--env", "NVIDIA_VISIBLE_DEVICES=void"]
        if not uuids:
            return none
        names = uuids if self.cdi_names.issuperset(uuids) or not indexes else indexes
        if self.option and not self.cdi_names.issuperset(names):
            return [self.option, f'"device={",".join(uuids)}"']
        return [*none, *(word for name in names for word in ("--device", f"{CDI_KIND}={name}"))]


def cdi_names(folders: Sequence[str]) -> frozenset[str]:
    """The NVIDIA devices that the specifications in these folders define. Blocks."""
    names: set[str] = set()
    for file in (file for folder in folders for file in Path(folder).glob("*") if file.suffix in (".json", ".yaml")):
        with suppress(OSError):
            if CDI_KIND in (text := file.read_text(errors="replace")):
                names.update(_DEVICE_NAME.findall(text))
    return frozenset(names)


def of_docker(cdi_folders: Sequence[str]) -> GpuAccess:
    return GpuAccess(cdi_names(cdi_folders), "--gpus" if shutil.which("nvidia-container-runtime-hook") else "")
