"""Packs `p2p.deploy.onhost` into a zip archive, which a host reads from standard input before the requests."""

from __future__ import annotations

import io
import zipfile
from pathlib import Path

PACKAGE = "p2p/deploy/onhost"  # the same path as here, so that imports work unchanged
_START = (
    "import io, sys, zipfile; archive = zipfile.ZipFile(io.BytesIO(sys.stdin.buffer.read({size}))); "
    "exec(archive.read('{package}/loader.py')); sys.exit(run(archive))"
)


def pack() -> bytes:
    """Builds the archive reproducibly: sorted, uncompressed and without dates."""
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w") as archive:
        for parent in ("p2p", "p2p/deploy"):  # empty: the host needs nothing else of these packages
            archive.writestr(zipfile.ZipInfo(f"{parent}/__init__.py"), "")
        for file in sorted(Path(__file__).with_name("onhost").glob("*.py")):
            archive.writestr(zipfile.ZipInfo(f"{PACKAGE}/{file.name}"), file.read_bytes())
    return packed.getvalue()


def start_command(size: int) -> str:
    """The program text for ``python -c`` on the host. It reads an archive of `size` bytes and runs it."""
    return _START.format(size=size, package=PACKAGE)
