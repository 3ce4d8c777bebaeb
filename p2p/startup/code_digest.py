"""A digest of this node's code. It reveals nodes that report the same version but were edited or not restarted."""

from __future__ import annotations

import hashlib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PARTS = ("p2p", "coordination", "config")
KINDS = frozenset({".py", ".sql", ".js", ".css", ".html"})
ELSEWHERE = "installed.py"  # the wheel has this file elsewhere
LENGTH = 10


def code_digest() -> str:
    """The same for a checkout and its wheel. Blocks for about 40 ms."""
    files = (file for part in PARTS for file in (ROOT / part).rglob("*") if file.suffix in KINDS)
    digest = hashlib.sha256()
    for name, file in sorted((file.relative_to(ROOT).as_posix(), file) for file in files if file.name != ELSEWHERE):
        digest.update(f"{name}\n".encode() + hashlib.sha256(file.read_bytes()).digest())
    return digest.hexdigest()[:LENGTH]
