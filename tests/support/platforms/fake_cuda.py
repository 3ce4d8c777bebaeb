"""A simulated libcuda, which every `FakeDriver` has. It only finds GPUs and creates a context (fake_cuda.c)."""

from __future__ import annotations

import functools
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path

from tests.support.platforms.programs import needs
from tests.support.repository import ROOT

SOURCES = ROOT / "tests/data/nvml"
LIBRARY = "libcuda.so.1"


@functools.cache
def _compiled(headers: Path | None) -> bytes:
    options = ["-shared", "-fPIC", f"-Wl,-soname,{LIBRARY}"]
    options += ["-DWITH_NVIDIAS_HEADER", "-Werror=missing-prototypes", "-isystem", headers] if headers else []
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run([needs("gcc"), *options, "-o", f"{folder}/{LIBRARY}", SOURCES / "fake_cuda.c"], check=True)
        return Path(folder, LIBRARY).read_bytes()


class FakeCuda:
    """Installed in `folder`. With `headers`, it is compiled against the cuda.h in that folder."""

    def __init__(self, folder: Path, headers: Path | None = None) -> None:
        self.library, self.state = folder / LIBRARY, folder / "cuda-state"
        self.library.write_bytes(_compiled(headers))
        self.library.chmod(0o755)

    def show(
        self,
        uuids: Sequence[str],
        init: int = 0,
        errors: Mapping[str, int] | None = None,
        *,
        init_in_jobs: int = 0,
        init_errors: Mapping[str, int] | None = None,
    ) -> None:
        """Set the GPUs in the order of their PCI addresses, the result of cuInit, and each GPU's context error.
        `init_errors` fail cuInit in the processes that see those GPUs."""
        gpus = (f"{uuid} {(errors or {}).get(uuid, 0)} {(init_errors or {}).get(uuid, 0)}" for uuid in uuids)
        staged = self.state.with_suffix(".new")
        staged.write_text("\n".join([f"{init} {init_in_jobs}", *gpus]))
        staged.chmod(0o644)
        staged.replace(self.state)
