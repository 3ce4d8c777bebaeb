"""Counts the ranks among the processes of a job on this node. Blocks."""

from __future__ import annotations

import os
import re
from collections import defaultdict
from contextlib import suppress
from pathlib import Path

from p2p.runner.linux import process_tree

_VARIABLE = re.compile(rb"(?:^|\0)(?:LOCAL_RANK|RANK|OMPI_COMM_WORLD_RANK|PMI_RANK|SLURM_PROCID)=(\d+)")
_WRITTEN = re.compile(rb"wchar: (\d+)")
_DATA_LOADER = b"pt_data_worker\n"  # the name that PyTorch gives to such a process


def count(main: int | None) -> int | None:
    """The number of ranks under a main process, or None if those that have printed are no longer among them."""
    members = process_tree.members({} if main is None else {main: True})
    parents = {stat.pid: stat.parent for stat, _ in members if stat.alive}
    pids = [pid for pid in parents if _read(pid, "comm") != _DATA_LOADER]
    launched = {tuple(map(int, _VARIABLE.findall(_read(pid, "environ")))) for pid in pids}
    if (ranks := len({numbers for numbers in launched if any(numbers)})) > 0:
        return ranks + 1  # Lightning's rank 0 is the launcher, and has no variable
    twins: defaultdict[tuple[int, bytes, str], list[int]] = defaultdict(list)
    for pid in pids:
        twins[_depth(pid, parents), re.sub(rb"\d+", b"", _read(pid, "cmdline")), _stdout(pid)].append(pid)
    for _, same in sorted(twins.items()):
        if sum(_has_written(pid, "io") for pid in same) > 1:
            return len(same)
    return 1 if any(_has_written(pid, f"task/{pid}/io") for pid in pids) else None


def _depth(pid: int, parents: dict[int, int]) -> int:
    depth = 0
    while pid in parents and depth < len(parents):
        pid, depth = parents[pid], depth + 1
    return depth


def _has_written(pid: int, file: str) -> bool:
    """The file of a process includes its finished children, and that of a thread does not. True if it is unknown."""
    found = _WRITTEN.search(_read(pid, file))
    return found is None or int(found[1]) > 0


def _stdout(pid: int) -> str:
    with suppress(OSError):
        return os.readlink(f"/proc/{pid}/fd/1")  # noqa: PTH115 - not always a path
    return ""


def _read(pid: int, file: str) -> bytes:
    with suppress(OSError):
        return Path(f"/proc/{pid}/{file}").read_bytes()
    return b""
