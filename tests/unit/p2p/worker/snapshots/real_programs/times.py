"""The three times of each path, and the check that a restore keeps their order."""

from __future__ import annotations

import os
import stat
from itertools import permutations

KINDS = ("atime", "mtime", "ctime")


def times_of(path):
    """None is a time that can change without an operation on this path: listing a folder or following a link changes
    its access time, and a hard link shares its ctime with other paths."""
    try:
        status = os.lstat(path)
    except FileNotFoundError:
        return None
    is_file = stat.S_ISREG(status.st_mode)
    is_shared = is_file and status.st_nlink > 1
    return [status.st_atime_ns if is_file else None, status.st_mtime_ns, None if is_shared else status.st_ctime_ns]


def disorder(logged, restored):
    """Describes two paths whose times were in an order that the restored ones lack. Returns "" if there are none."""
    for index, kind in enumerate(KINDS):
        pairs = {name: (logged[name][index], restored[name][index]) for name in sorted(logged.keys() & restored.keys())}
        known = [name for name, pair in pairs.items() if None not in pair]
        for older, newer in permutations(known, 2):
            if pairs[older][0] < pairs[newer][0] and pairs[older][1] >= pairs[newer][1]:
                return (
                    f"{older} had an earlier {kind} than {newer}; logged and restored: {pairs[older]}, {pairs[newer]}"
                )
    return ""
