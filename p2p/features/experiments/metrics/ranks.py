"""Removes the copies of a printed value that the other ranks of a job print to the same stream. Blocks.

Lines that name their rank are taken from rank 0. Otherwise two equal lines may be from two ranks, or from two epochs of
one process. That is decided once for each metric, when its first line is repeated: by the job's processes, and by the
output if they cannot be seen. The decision is kept in a file, so that a restarted node finds the same reports.
"""

from __future__ import annotations

import json
import math
import os
import re
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Hashable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from p2p.features.experiments.metrics.printed_lines import Printed
from p2p.job_folder.small_files import opened
from p2p.runner.linux import process_tree
from p2p.worker.reports.report_file import parse

FILE = ".ranks.json"  # by metric: the number of ranks, and how many values were read before that was known
MOST_FILE_BYTES = 16 << 10
DECIDING_VALUES = 200  # the first ones of a metric
DECIDING_LINES = 10  # different ones
MOST_AWAITED = 100  # reports by which one rank may be ahead of another
_RANK = re.compile(
    r"(?:(?<![a-z])rank[ :=_\[]{0,3}|^\[default|^\[\d{1,6},(?=\d{1,6}\]<))(\d{1,6})(?!\.?\d)", re.IGNORECASE
)
_COUNTER = re.compile(
    r"(?:epoch|step|iter|iteration|batch|round|fold)\W{0,6}(\d+)|(?<![\d.])(\d+) ?/ ?\d", re.IGNORECASE
)
_VARIABLE = re.compile(rb"(?:^|\0)(?:LOCAL_RANK|RANK|OMPI_COMM_WORLD_RANK|PMI_RANK|SLURM_PROCID)=(\d+)")
_WRITTEN = re.compile(rb"wchar: (\d+)")
_DATA_LOADER = b"pt_data_worker\n"  # the name that PyTorch gives to such a process


class Ranks:
    """What is known about the ranks of one attempt. `count` returns their number, or None if it cannot be seen."""

    def __init__(self, folder: str, count: Callable[[], int | None]) -> None:
        self._path, self.count = Path(folder, FILE), count
        self._decided: dict[str, tuple[int, int]] | None = None

    @property
    def decided(self) -> dict[str, tuple[int, int]]:
        if self._decided is None:
            self._decided = {}
            with opened(self._path) as handle, suppress(OSError, ValueError, TypeError, AttributeError, OverflowError):
                stored = parse(os.pread(handle, MOST_FILE_BYTES, 0)) if handle is not None else {}
                self._decided = {name: (int(ranks), int(since)) for name, (ranks, since) in stored.items()}
        return self._decided

    def decide(self, metric: str, ranks: int, since: int) -> None:
        self.decided[metric] = (ranks, since)
        with suppress(OSError):
            self._path.unlink(missing_ok=True)  # the job may have put a link there
            with self._path.open("x", encoding="ascii") as file:
                json.dump(self.decided, file)


@dataclass(slots=True)
class _Report:
    key: Hashable
    lines: int = 1


class RankDuplicates:
    def __init__(self, metric: str, ranks: Ranks) -> None:
        self._metric, self._ranks = metric, ranks
        self._by_rank: Counter[int] = Counter()  # values that were read before the first one of rank 0
        self._ahead: int | None = None  # of rank 0's values, how many other ranks have already supplied
        self._first: list[tuple[str, str, str]] = []  # the keys of the first values
        self._count, self._copied = 0, 0
        self._awaited: deque[_Report] = deque(maxlen=MOST_AWAITED)
        self.differing = 0  # the number of ranks, if they seem to print different values

    @property
    def ranks(self) -> int:
        return self._ranks.decided.get(self._metric, (1, 0))[0]

    def removed(self, values: Sequence[Printed], *, by_step: bool, final: bool) -> list[Printed]:
        """The values of a block without their copies. With `by_step`, a copy has the step of its original."""
        values = self._of_first_rank(values)
        if self.ranks == 1 and self._count >= DECIDING_VALUES:
            return values
        keys = [
            None if self._ahead is not None or printed.line.is_bar else _key(printed, by_step) for printed in values
        ]
        if self._count < DECIDING_VALUES and any(keys):
            self._first += [key for key in keys if key][: DECIDING_VALUES - self._count]
            if self._metric not in self._ranks.decided:
                self._decide(final)
        return [printed for printed, key in zip(values, keys, strict=True) if key is None or not self._is_copy(key)]

    def _of_first_rank(self, values: Sequence[Printed]) -> list[Printed]:
        ranks = list(map(_rank_of, values))
        if self._ahead is None and 0 in ranks:
            self._ahead = max(self._by_rank.values(), default=0)
        if self._ahead is None:  # it may be another kind of rank, such as that of LoRA
            self._by_rank.update(rank for rank in ranks if rank is not None)
            return list(values)
        kept = []
        for printed, rank in zip(values, ranks, strict=True):
            if rank == 0 and self._ahead:
                self._ahead -= 1
            elif not rank:
                kept.append(printed)
        return kept

    def _decide(self, final: bool) -> None:
        counts = list(Counter(self._first).values())
        if counts[0] == 1:
            groups = list(Counter(counters for _, counters, _ in self._first).values())[:-1]
            if len(groups) > 1 and len(set(groups)) == 1 and groups[0] > 1 and self._ranks.count() == groups[0]:
                self.differing = groups[0]
            return
        if (ranks := self._ranks.count()) is None:
            ranks = _repetitions(counts, least=3 if self._count else 2, final=final)
        if ranks is not None:
            self._ranks.decide(self._metric, ranks, self._count)

    def _is_copy(self, key: Hashable) -> bool:
        ranks, since = self._ranks.decided.get(self._metric, (1, 0))
        self._count += 1
        if ranks == 1 or self._count <= since:
            return False
        if self._count == since + 1:
            for earlier in self._first[:since]:
                self._was_awaited(earlier, ranks)
        return self._was_awaited(key, ranks)

    def _was_awaited(self, key: Hashable, ranks: int) -> bool:
        for at, report in enumerate(self._awaited):
            # Each rank prints every report. Once that is established, a gap is a garbled line and not a plateau.
            if report.key == key and (at == 0 or self._awaited[at - 1].lines > report.lines or self._copied > 1):
                self._copied += report.lines == 1
                report.lines += 1
                for _ in range(at + 1 if report.lines >= ranks else 0):
                    self._awaited.popleft()
                return True
        self._awaited.append(_Report(key))
        return False


def _rank_of(printed: Printed) -> int | None:
    """None if the line names no rank, or if that is the metric itself."""
    if (found := _RANK.search(printed.line.text)) is None:
        return None
    is_metric = int(found[1]) == printed.value and printed.line.text.count(found[1]) == 1
    return None if is_metric else int(found[1])


def _key(printed: Printed, by_step: bool) -> tuple[str, str, str]:
    """What the copies of a line have in common. They may differ in a time or a speed."""
    return repr(printed.value), repr(_COUNTER.findall(printed.line.text)), repr(printed.step) if by_step else ""


def _repetitions(counts: list[int], *, least: int, final: bool) -> int | None:
    """How often every line is repeated, given the number of each. At least `least` different lines must show it."""
    if not final and counts[-1] < counts[0]:
        counts = counts[:-1]  # the other copies may follow
    times = math.gcd(*counts[:DECIDING_LINES])
    return times if times > 1 and counts.count(times) >= least else None


def count_ranks(main: int | None) -> int | None:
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
