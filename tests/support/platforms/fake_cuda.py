"""A simulated libcuda beside a `FakeDriver`. It only finds GPUs and creates a context (tests/data/nvml/fake_cuda.c)."""

from __future__ import annotations

import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path

from tests.support.platforms.fake_driver import SOURCES
from tests.support.platforms.programs import needs


class FakeCuda:
    """Installed in `folder`. With `headers`, it is compiled against the cuda.h in that folder."""

    def __init__(self, folder: Path, headers: Path | None = None) -> None:
        self.library, self._state = folder / "libcuda.so.1", folder / "cuda-state"
        options = ["-shared", "-fPIC", f'-DSTATE="{self._state}"']
        options += ["-DWITH_NVIDIAS_HEADER", "-Werror=missing-prototypes", "-isystem", headers] if headers else []
        subprocess.run([needs("gcc"), *options, "-o", self.library, SOURCES / "fake_cuda.c"], check=True)

    def show(self, uuids: Sequence[str], init: int = 0, errors: Mapping[str, int] | None = None) -> None:
        """Set the GPUs in the order of their PCI addresses, the result of cuInit, and each GPU's context error."""
        self._state.write_text("\n".join([str(init), *(f"{uuid} {(errors or {}).get(uuid, 0)}" for uuid in uuids)]))
