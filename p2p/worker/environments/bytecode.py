"""Compiles the modules of a Python environment to bytecode that stays valid when files are copied.

The environment's own Python runs this source with ``-c``, so it must work on Python 3.7 with the standard library
alone. Ordinary bytecode records the modification time of its source, which trees do not keep. This records a hash of
the source instead, and Python checks that on import (PEP 552), so a job can still patch a module.

Arguments: the environment's directory, and optionally a directory in which to keep bytecode for later builds.
"""

from __future__ import annotations

import hashlib
import importlib.util
import marshal
import os
import struct
import sys
import warnings
from contextlib import suppress
from pathlib import Path

MAX_PROCESSES = 8
_HEADER_BYTES = 16
_CHECKED_HASH = importlib.util.MAGIC_NUMBER + struct.pack("<I", 0b11)


def main(top: str, cache: str = "") -> None:
    warnings.simplefilter("ignore")
    sources = [Path(at, name) for at, _, names in os.walk(top) for name in names if name.endswith(".py")]
    count, children = min(len(os.sched_getaffinity(0)), MAX_PROCESSES), []
    for number in range(count):
        child = os.fork()
        if child == 0:
            for source in sources[number::count]:
                with suppress(Exception):  # packages ship templates and Python 2 files, which pip skips too
                    _compile(source, str(source)[len(top) :], cache)
            os._exit(0)
        children.append(child)
    for child in children:
        os.waitpid(child, 0)


def _compile(source: Path, name: str, cache: str) -> None:
    """`name` does not depend on the build's directory, so equal modules give equal files. Python replaces it."""
    text, target = source.read_bytes(), Path(importlib.util.cache_from_source(str(source)))
    header = _CHECKED_HASH + importlib.util.source_hash(text)
    code = _existing_code(source, target, header)
    target.parent.mkdir(exist_ok=True)
    with suppress(FileNotFoundError):
        target.unlink()  # it may be a hard link into an installer's cache
    kept = Path(cache, hashlib.sha256(header + os.fsencode(name) + text).hexdigest()) if cache else None
    if kept is not None:
        with suppress(OSError):
            os.link(kept, target)
            if target.read_bytes()[:_HEADER_BYTES] == header:  # a power cut may have emptied it
                return
            target.unlink()
            kept.unlink()
    target.write_bytes(header + (code or marshal.dumps(compile(text, name, "exec", dont_inherit=True))))
    if kept is not None:
        os.link(target, kept)


def _existing_code(source: Path, target: Path, header: bytes) -> bytes:
    """The code that the installer has compiled, if it is current."""
    if not target.exists():
        return b""
    status, compiled = source.stat(), target.read_bytes()
    by_time = importlib.util.MAGIC_NUMBER + struct.pack("<III", 0, int(status.st_mtime), status.st_size)
    return compiled[_HEADER_BYTES:] if compiled[:_HEADER_BYTES] in (by_time, header) else b""


if __name__ == "__main__":
    main(*sys.argv[1:])
