"""The GPUs for which a build compiles, and the packages that may depend on them.

PyTorch's extensions and ``nvcc -arch=native`` compile only for the GPUs that they see. Many packages leave their
kernels out if they see none, so even a source build that yields pure Python depends on the GPUs.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path

from coordination.scheduling.fit import GpuOffer
from p2p.job_folder.small_files import read_end
from p2p.worker.attempt.local_job import LocalJob

ANY = "any"  # the target of a result for which nothing was built from source
METADATA_BYTES = 4 << 20
_UNKNOWN_CAPABILITY = "0.0"
_NATIVE_FILE = re.compile(r"\.(so(\.\d+)*|cubin|fatbin|ptx),")


def of(job: LocalJob, gpus: Iterable[GpuOffer]) -> str:
    """Names the compute capabilities of a job's GPUs, as in ``gpu-8.0+9.0``. Empty for a job without GPUs.

    `gpus` are those of the node. A job that is only being prefetched has none yet, and is expected to get them all."""
    if job.gpus:
        gpus = [gpu for gpu in gpus if gpu.uuid in job.gpus]
    elif not job.spec.requires.get("gpus"):
        return ""
    return "gpu-" + "+".join(sorted(set(map(_name, gpus))))


def _name(gpu: GpuOffer) -> str:
    if gpu.compute_capability == _UNKNOWN_CAPABILITY:
        return re.sub(r"\W+", "_", gpu.model)
    return gpu.compute_capability


def has_source_builds(environments: Iterable[Path]) -> bool:
    """Whether the metadata of an installed package shows a build from source. Blocks."""
    folders = [folder for top in environments for folder in top.glob("lib/*/site-packages")]
    if any(any(folder.glob("*.egg-info/installed-files.txt")) for folder in folders):  # by `setup.py install`
        return True
    return any(_is_source_build(info) for folder in folders for info in folder.glob("*.dist-info"))


def _is_source_build(info: Path) -> bool:
    """A wheel that is compiled locally has the platform ``linux``, and a published one ``manylinux``."""
    if read_end(info / "INSTALLER", METADATA_BYTES).strip() == "conda":
        return False
    tags = read_end(info / "WHEEL", METADATA_BYTES)
    if "-linux_" in tags:
        return True
    if "linux" not in tags and _NATIVE_FILE.search(read_end(info / "RECORD", METADATA_BYTES)):
        return True
    origin = read_end(info / "direct_url.json", METADATA_BYTES)
    if re.search(r'"editable":\s*true', origin):
        return False
    return '"vcs_info"' in origin or '"dir_info"' in origin or (info / "uv_build.json").exists()
