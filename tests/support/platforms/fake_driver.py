"""A simulated NVIDIA driver, which nodes read through the real pynvml, and whose state a test changes while they run.

The library is tests/data/nvml/fake_nvml.c. `FakeCuda` computes nothing: a program "uses" a GPU under ``use-gpu``.
"""

from __future__ import annotations

import functools
import importlib.metadata
import itertools
import shutil
import subprocess
import tempfile
import uuid
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.support.platforms.fake_cuda import SOURCES, FakeCuda
from tests.support.platforms.programs import needs

LIBRARY = "libnvidia-ml.so.1"
DRIVER_NOT_LOADED, GPU_IS_LOST, VERSION_MISMATCH, UNKNOWN_ERROR = 9, 15, 18, 999  # nvmlReturn_t
RESET, REBOOT, DRAIN_P2P, DRAIN_AND_RESET, RECOVER_IMEX = range(1, 6)  # nvmlDeviceGpuRecoveryAction_t
INVISIBLE_PIDS = 2_000_000_000
# nvidia-smi's letters. NVML lists no process of the last kind, as in some containers, but the GPU's figures include it.
KINDS = {"compute": "C", "graphics": "G", "compute+graphics": "C+G", "mps": "M", "unlisted": "-"}


@dataclass(frozen=True)
class Card:
    model: str
    memory_mb: int
    compute_capability: str
    watts: int  # the power limit
    reserved_mb: int = 0
    nvlink: bool = False  # to all other cards that have it
    mig: tuple[str, ...] = ()  # the profiles of its instances, such as "3g.20gb"


H100 = Card("NVIDIA H100 80GB HBM3", 81_559, "9.0", 700, reserved_mb=551, nvlink=True)
A100 = Card("NVIDIA A100-SXM4-40GB", 40_960, "8.0", 400, reserved_mb=571)
RTX_4090 = Card("NVIDIA GeForce RTX 4090", 24_564, "8.9", 450, reserved_mb=347)


@functools.cache
def library() -> bytes:
    """Compile the library against the nvml.h of NVIDIA's package."""
    (header,) = (file.locate() for file in importlib.metadata.files("nvidia-nvml-dev") or () if file.name == "nvml.h")
    errors = ("missing-prototypes", "incompatible-pointer-types", "implicit-function-declaration")
    with tempfile.TemporaryDirectory() as folder:
        options = ["-shared", "-fPIC", f"-Wl,-soname,{LIBRARY}", "-isystem", Path(header).parent]
        options += [f"-Werror={name}" for name in errors]
        subprocess.run([needs("gcc"), *options, "-o", f"{folder}/{LIBRARY}", SOURCES / "fake_nvml.c"], check=True)
        return Path(folder, LIBRARY).read_bytes()


class FakeDriver:
    """One machine's driver, installed in `folder`. A process with the variables `env` loads it.

    `uuids` has the GPUs by index, and then the MIG instances. They depend only on `machine`. A method's `gpu` is a
    place in that list, or a UUID.
    """

    def __init__(
        self, folder: Path, cards: Sequence[Card] = (H100, H100), *, machine: str = "", version: str = "550.54.15"
    ) -> None:
        self.folder, self.cards, self._version = folder, tuple(cards), version
        self._instances = [(index, profile) for index, card in enumerate(cards) for profile in card.mig]
        prefixes = ["GPU"] * len(cards) + ["MIG"] * len(self._instances)
        names = (uuid.uuid5(uuid.NAMESPACE_DNS, f"{n}.{machine or folder}") for n in itertools.count())
        self.uuids = [f"{prefix}-{name}" for prefix, name in zip(prefixes, names, strict=False)]
        self.env = {"LD_LIBRARY_PATH": str(folder)}
        self.use_gpu = str(folder / "use-gpu")
        self._invisible = itertools.count(INVISIBLE_PIDS)
        self._xids: list[tuple[int, int]] = []
        (folder / "processes").mkdir(parents=True)
        (folder / LIBRARY).write_bytes(library())
        shutil.copy(SOURCES / "use-gpu", folder)
        for name, mode in {".": 0o755, LIBRARY: 0o755, "use-gpu": 0o755, "processes": 0o777}.items():
            (folder / name).chmod(mode)
        self.cuda = FakeCuda(folder)
        self.repair()

    # -- processes ---------------------------------------------------------------------------------------------------

    def occupy(
        self,
        gpu: int | str,
        pid: int | None = None,
        memory_mb: int = 1_000,
        utilization: int = 100,
        watts: int = 200,
        kind: str = "compute",
    ) -> int:
        """Show a process on the GPU until it exits or is released, or change its figures. Returns its pid.

        Without `pid`, the process is in another PID namespace. With a negative `memory_mb`, NVML counts the memory only
        for the GPU. `watts` adds to the idle draw, which is a tenth of the limit.
        """
        pid, name = pid or next(self._invisible), self.uuids[self._place(gpu)]
        self._write(f"processes/{pid}.{name}", f"{name} {pid} {KINDS[kind]} {memory_mb} {utilization} {watts}\n")
        (self.folder / f"processes/{pid}.{self._place(gpu)}").unlink(missing_ok=True)  # from use-gpu
        return pid

    def release(self, gpu: int | str, pid: int | None = None) -> None:
        """Remove one process from the GPU, or all."""
        for name in (self._place(gpu), self.uuids[self._place(gpu)]):
            for file in self.folder.glob(f"processes/{pid or '[0-9]*'}.{name}"):
                file.unlink()

    # -- faults ------------------------------------------------------------------------------------------------------

    def xid(self, gpu: int | str, number: int) -> None:
        self._xids.append((self._place(gpu), number))
        self._save()

    def ecc(self, gpu: int | str, errors: int = 1) -> None:
        """Add uncorrected ECC errors."""
        self._ecc[self._place(gpu)] += errors
        self._save()

    def ask_for(self, gpu: int | str, action: int) -> None:
        """Set the GPU's recovery action, and report Xid 154. Drivers before 565 have no such action."""
        self._actions[self._place(gpu)] = action
        self.xid(gpu, 154)

    def lose(self, gpu: int | str, error: int = GPU_IS_LOST, *, xid: bool = True) -> None:
        """The GPU falls off the bus: it is still counted, Xid 79 is reported, and every call about it fails. Some
        drivers return UNKNOWN_ERROR. Its processes keep running."""
        self._errors[self._place(gpu)] = error
        self._xids += [(self._place(gpu), 79)] * xid
        self._save()

    def upgrade_driver(self, error: int = VERSION_MISMATCH) -> None:
        """New processes can no longer initialize NVML or run ``use-gpu``. Those that have initialized it still work."""
        self._init_error = error
        self._save()

    def hang(self) -> None:
        """Every call blocks until `repair`."""
        self._hangs = True
        self._save()

    def repair(self) -> None:
        """Undo all faults. A running node still remembers a fatal Xid."""
        self._errors, self._ecc, self._actions = ([0] * len(self.cards) for _ in range(3))
        self._init_error, self._hangs = 0, False
        self.cuda.show(self.uuids)
        self._save()

    def reboot(self) -> None:
        self._xids.clear()
        for file in (self.folder / "processes").iterdir():
            file.unlink()
        self.repair()

    # -- the files that the library reads ----------------------------------------------------------------------------

    def _place(self, gpu: int | str) -> int:
        return gpu if isinstance(gpu, int) else self.uuids.index(gpu)

    def _save(self) -> None:
        devices = [
            f"-1 {card.memory_mb} {card.reserved_mb} {card.compute_capability} {card.watts} {card.nvlink:d} "
            f"{error} {ecc} {action} {card.model}"
            for card, error, ecc, action in zip(self.cards, self._errors, self._ecc, self._actions, strict=True)
        ]
        for index, profile in self._instances:
            memory_mb = 1024 * int(profile.rpartition(".")[2].removesuffix("gb"))
            devices.append(f"{index} {memory_mb} 0 0.0 0 0 0 0 0 {self.cards[index].model} MIG {profile}")
        lines = [f"driver {self._version} 12040 {self._init_error} {self._hangs:d}"]
        lines += [f"device {name} {device}" for name, device in zip(self.uuids, devices, strict=True)]
        lines += [f"xid {index} {number}" for index, number in self._xids]
        self._write("state", "".join(f"{line}\n" for line in lines))

    def _write(self, name: str, text: str) -> None:
        staged = self.folder / "staged"
        staged.write_text(text)
        staged.chmod(0o644)
        staged.replace(self.folder / name)
