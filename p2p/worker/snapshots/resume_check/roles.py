"""What the paths of restored files suggest: which of them matter, and whether a new one starts a run again. Pure.

These guesses choose the warning that an attempt did not resume.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence

from p2p.snapshots import names
from p2p.snapshots.names import FileRole, name_of, parent_of, role_of

_COUNTER_WORDS = frozenset(b"checkpoint ckpt chkpt model weight state snapshot epoch step iter iteration".split())
_TIME = rb"(?<!\d)(?:20[2-9]\d[-_.]?(?:0[1-9]|1[0-2])[-_.]?[0-3]\d|\d\d[-:_]\d\d[-:_]\d\d(?!\d)|1[6-9]\d{8})"
_NEW_FILE = re.compile(_TIME + rb"|-v\d+\.ckpt$")
_NEW_FOLDER = re.compile(
    _TIME + rb"|(?<![a-z])(?:version|train|exp|experiment|run|attempt|v\d+)[-_]?\d+$"
    rb"|^(?=.*\d[a-z])(?:[0-9a-z]{8}|[-0-9a-f]{32,36})$"  # a random id
    rb"|^\d{5,}(?:[-_.]\d+)*$|^[a-z]+-[a-z]+-\d+$|\d\d[-:]\d\d$"  # a pid, a name as wandb gives, or a time
)
_VERSION, _LAST_NUMBER, _NUMBER = re.compile(rb"-v\d+(?=\.ckpt$)"), re.compile(rb"[-_]?\d+$"), re.compile(rb"\d+")


def has_checkpoint(paths: Iterable[bytes], *, is_training: bool) -> bool:
    """Whether one of these files is meant for resuming. A job that is no training may rewrite ``table.npy``."""
    return any(role_of(path) >= (FileRole.UNKNOWN if is_training else FileRole.STATE) for path in paths)


def essential(newest_first: Sequence[bytes]) -> Sequence[bytes]:
    """The files that a resuming program would not replace before it has read one. If no name is a hint, that is the
    newest file, because a program writes its state last and notes about its start first."""
    best = max(map(role_of, newest_first), default=FileRole.UNKNOWN)
    paths = [path for path in newest_first if role_of(path) == best]
    return paths if best > FileRole.UNKNOWN else paths[:1]


def _is_counter(name: bytes) -> bool:
    return name.isdigit() or bool(names.words_in(name) & _COUNTER_WORDS and _NUMBER.search(name))


class EarlierSaves:
    """The saves that an attempt found at its start. `paths` are all files and directories that existed then."""

    def __init__(self, paths: Collection[bytes]) -> None:
        self._paths = paths
        self._by_name = defaultdict[bytes, list[bytes]](list)
        for path in filter(_is_save, paths):
            self._by_name[_name_pattern(path)].append(path)

    def starts_again(self, path: bytes) -> bool:
        """Whether a new file is a checkpoint in the folder of a new run, or has a lower number than an earlier one. A
        program that only skips the files that exist reads none of them either, but its new files continue a
        sequence."""
        alike = self._by_name.get(_name_pattern(path))
        if not alike or not _is_save(path):
            return False
        new = path
        while parent_of(parent_of(new)) and parent_of(new) not in self._paths:
            new = parent_of(new)
        if new == path and _NEW_FILE.search(name_of(new)):
            return True
        if new != path and (_NEW_FOLDER.search(name_of(new)) or _LAST_NUMBER.sub(b"", new) in self._paths):
            return True
        if new != path and _is_counter(name_of(path)):
            return _numbers(name_of(path)) < max(_numbers(name_of(other)) for other in alike)
        sequence = names.sequence_of(path)
        earlier = (_numbers(other) for other in alike if names.sequence_of(other) == sequence)
        return _is_counter(name_of(new)) and _numbers(path) < max(earlier, default=[])


def _is_save(path: bytes) -> bool:
    return role_of(path) >= FileRole.STATE


def _name_pattern(path: bytes) -> bytes:
    return names.sequence_of(_VERSION.sub(b"", name_of(path)))


def _numbers(path: bytes) -> list[int]:
    return [int(number) for number in _NUMBER.findall(path)]
