"""Narrows readings to the GPUs that a node may offer: those of ``only_gpus``, or of its own ``CUDA_VISIBLE_DEVICES``,
which NVML ignores (CUDA Programming Guide, "CUDA Environment Variables").

On a machine with different models, CUDA's indexes may differ from NVML's, so the node asks CUDA. While that fails, it
offers no GPU unless the variable has UUIDs, or ``CUDA_DEVICE_ORDER`` is ``PCI_BUS_ID``.
"""

from __future__ import annotations

import math
import re
import shlex
import time
from collections.abc import Mapping, Sequence
from dataclasses import replace

from p2p.worker.gpu.devices import NodeGpuReading, Slot
from p2p.worker.gpu.probe import NoVerdict, seen_by_cuda

VISIBLE, ORDER = "CUDA_VISIBLE_DEVICES", "CUDA_DEVICE_ORDER"
SHORT_UUID = len("GPU-12345678")
SHOWN_CHARS = 200
RETRY_SECONDS = 60.0  # after CUDA could not be asked
_INDEX = re.compile(r"\+?([0-9]{1,9})")  # as with strtoul, anything may follow
_UNLIKE = (
    "the GPUs are of different models, and CUDA could not be asked how it numbers them ({}): "
    f"use UUIDs, or also set {ORDER}=PCI_BUS_ID"
)


class GpuSelection:
    """Not thread-safe, and `of` may block. `only` overrides the variable in `env`.

    Names are looked up among all GPUs seen so far. Otherwise, when a GPU vanishes and NVML renumbers the rest, an index
    would select someone else's GPU.
    """

    def __init__(self, only: Sequence[str] | None, env: Mapping[str, str]) -> None:
        self._only, self._visible = only, env.get(VISIBLE) if only is None else None
        if self._visible == "all":  # meant as in NVIDIA_VISIBLE_DEVICES, although CUDA would show no GPU
            self._visible = None
        self._entries = [entry.strip() for entry in (self._visible or "").split(",")]
        self._in_pci_order = env.get(ORDER) == "PCI_BUS_ID"
        self._slots: tuple[Slot, ...] = ()
        self._parents: dict[str, str] = {}  # of MIG instances
        self._seen: list[str] = []  # by CUDA
        self._asked_at, self._cuda_error = -math.inf, ""

    @property
    def is_empty(self) -> bool:
        """Whether it has no GPU on any machine."""
        if self._visible is None:
            return self._only is not None and not self._only
        return not (_INDEX.match(self._entries[0]) or self._entries[0].startswith(("GPU-", "MIG-")))

    def of(self, reading: NodeGpuReading) -> NodeGpuReading:
        if reading.error is not None or (self._only is None and self._visible is None):
            return reading
        if len(reading.slots) >= len(self._slots):
            self._slots = reading.slots
        self._parents |= {gpu.uuid: gpu.parent for gpu in reading.gpus if gpu.parent is not None}
        chosen, problem = self._by_variable() if self._only is None else self._by_file(self._only)
        lost_parents = {self._parents.get(uuid) for uuid in chosen}  # a GPU is listed in place of its instances if lost
        kept = tuple(gpu for gpu in reading.gpus if {gpu.uuid, gpu.parent} & chosen or gpu.uuid in lost_parents)
        if self._visible is None:
            return replace(reading, gpus=kept, error=problem or None)
        if len(kept) == len(reading.gpus) and not self.is_empty:
            return reading
        count = f"{len(kept)} of {len(reading.gpus)} GPUs" if kept else "no GPU"
        note = f"offers {count}, because it was started with {VISIBLE}={shlex.quote(self._visible[:SHOWN_CHARS])}"
        return replace(reading, gpus=kept, left_out=f"{note}; {problem}" if problem and reading.gpus else note)

    def _by_file(self, names: Sequence[str]) -> tuple[set[str], str]:
        """The UUIDs with these names, and the error if a name matches none."""

        def matches(name: str) -> list[str]:
            if name.isdecimal():
                return [slot.uuid for slot in self._slots[int(name) :][:1]]
            return [uuid for uuid in self._starting_with(name) if uuid == name or len(name) >= SHORT_UUID]

        missing = ", ".join(name for name in names if not matches(name))
        chosen = {uuid for name in names for uuid in matches(name)}
        return chosen, missing and f"only_gpus: this machine has no GPU {missing}"

    def _by_variable(self) -> tuple[set[str], str]:
        """The UUIDs that the variable selects, and what is wrong with it. The first entry decides between indexes and
        UUIDs, and an entry that matches no GPU or several ends the list."""
        numbered = [slot for slot in self._slots if not slot.is_denied]
        by_index = _INDEX.match(self._entries[0]) is not None
        chosen, problem = set[str](), ""
        for entry in self._entries:
            if by_index:
                index = _INDEX.match(entry)
                found = [slot.uuid for slot in numbered[int(index[1]) :][:1]] if index else []
            else:
                found = self._starting_with(entry) if entry.startswith(("GPU-", "MIG-")) else []
            if len(found) != 1:
                problem = f"the list ends at {entry[:SHOWN_CHARS]!r}, which CUDA would not accept here"
                break
            if found[0] in chosen:
                return set(), "it names a GPU twice, which hides all GPUs from CUDA"
            chosen.add(found[0])
        # By default CUDA puts the fastest GPU first, by a rule that is not published.
        is_ambiguous = not self._in_pci_order and len({slot.model for slot in numbered if slot.model}) > 1
        if by_index and is_ambiguous and 0 < len(chosen) < len(numbered):
            chosen = self._by_cuda()
            problem = problem if chosen else _UNLIKE.format(self._cuda_error or "it sees none of them")
        return chosen, problem

    def _by_cuda(self) -> set[str]:
        """The first answer stays, so that the node keeps its GPUs when others fail."""
        if not self._seen and time.monotonic() - self._asked_at >= RETRY_SECONDS:
            try:
                self._seen, self._cuda_error = seen_by_cuda(), ""
            except NoVerdict as error:
                self._cuda_error = str(error)
            self._asked_at = time.monotonic()
        return {uuid for uuid in self._starting_with("") if uuid.partition("-")[2] in self._seen}

    def _starting_with(self, prefix: str) -> list[str]:
        return [uuid for uuid in (*(slot.uuid for slot in self._slots), *self._parents) if uuid.startswith(prefix)]


def declared_indexes(count: int, env: Mapping[str, str]) -> list[int]:
    """The indexes of GPUs that a resources file lists without UUIDs: the first ones that the node itself can see."""
    entries = [entry.strip() for entry in env.get(VISIBLE, "").split(",")][:count]
    is_usable = len(entries) == count and all(map(_INDEX.fullmatch, entries))
    return [int(entry) for entry in entries] if is_usable else list(range(count))
