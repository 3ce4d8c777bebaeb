"""Finds the names of the environment variables that a project's code may read. Blocks, for a bounded time.

This is a guess, which only chooses a warning. A file is searched again when its size or modification time has changed.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from pathlib import Path

import msgpack

from config.atomic_files import write_atomically
from p2p.transfer.content import read_start
from p2p.transfer.sending.choose import Chosen

VERSION = 1  # of the cache, and of the patterns that filled it
MAX_FILES = 1_000  # those nearest to the top
MAX_FILE_BYTES, MAX_READ_BYTES = 256 << 10, 8 << 20  # the next run searches the files beyond the second limit
MAX_NAMES = 200  # of one file
_SHELL_LIKE = (b".sh", b".bash", b".zsh", b".sbatch", b".slurm", b"akefile", b".mk", b".yaml", b".yml", b".toml")
_CODE = (*_SHELL_LIKE, b".py", b".R", b".r", b".jl", b".js", b".lua", b".pl", b".rb", b".c", b".cpp", b".rs", b".go")
_READS_VARIABLES = (b"environ", b"getenv", b"Getenv", b"ENV", b"env::var", b"process.env", b"envvar")
_QUOTED = re.compile(rb"""["']([A-Z][A-Z0-9_]{1,63})["']""")  # the name may reach the call through a constant
_LOOKED_UP = re.compile(rb"""env(?:iron(?:\.get)?)?(?:[(\[]\s*["']|[.:])(\w{1,64})""")
_EXPANDED = re.compile(rb"\$[{(]?([A-Za-z_]\w{0,63})")


def of_project(top: Path, chosen: Chosen, cache: Path) -> set[str]:
    known, searched, left = _read(cache), {}, MAX_READ_BYTES
    code = [path for path in chosen.times if path.endswith(_CODE) and chosen.sizes.get(path)]
    code.sort(key=lambda path: path.count(b"/"))
    for path in code[:MAX_FILES]:
        stamp = chosen.sizes[path], chosen.times[path]
        if path in known and known[path][0] == stamp:
            searched[path] = known[path]
        elif left > 0:
            text = read_start(top / os.fsdecode(path), MAX_FILE_BYTES)
            searched[path] = stamp, tuple(sorted(in_text(text, is_shell=path.endswith(_SHELL_LIKE)))[:MAX_NAMES])
            left -= len(text)
    if searched != known:
        with suppress(OSError):
            cache.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            write_atomically(cache, msgpack.packb([VERSION, searched]))
    return {name for _, names in searched.values() for name in names}


def in_text(text: bytes, *, is_shell: bool) -> set[str]:
    patterns = [_EXPANDED, _LOOKED_UP] if is_shell else []
    if any(word in text for word in _READS_VARIABLES):
        patterns += [_QUOTED, _LOOKED_UP]
    return {name.decode() for pattern in set(patterns) for name in pattern.findall(text)}


def _read(cache: Path) -> dict[bytes, tuple[tuple[int, int], tuple[str, ...]]]:
    with suppress(OSError, ValueError, TypeError, msgpack.UnpackException):
        version, known = msgpack.unpackb(cache.read_bytes(), use_list=False)
        return dict(known) if version == VERSION else {}
    return {}
