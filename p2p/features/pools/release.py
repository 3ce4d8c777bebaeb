"""The code of this node as a wheel, which the machines of pools install.

A pool outlives upgrades, so its machines get the leader's release and not one that was uploaded with the pool. A node
has no build backend, and may run from a checkout. A test compares this wheel with the one that the backend builds.
"""

from __future__ import annotations

import base64
import hashlib
import io
import re
import zipfile
from collections.abc import Iterator
from importlib import metadata
from pathlib import Path

from coordination.errors import Refused

ROOT = Path(__file__).resolve().parents[3]
PACKAGE = "p2porchestrator"
# The shipped files, by folder. The other files in a checkout's `config` are the user's settings and credentials.
_SHIPPED = {
    "p2p": r"(?!installed\.).*",
    "coordination": r".*",
    "config": r"[^/]*\.py|jobs\.yaml|[^/]*\.example\.yaml|systemd/.*|monitoring/.*",
    "scripts": r"[^/]*\.py",
    "examples": r"(?!spirals/).*",
}
_WHEEL = "Wheel-Version: 1.0\nGenerator: p2p-orchestrator\nRoot-Is-Purelib: true\nTag: py3-none-any\n"


def wheel() -> bytes:
    """The same bytes for the same code. Blocks for about a second. Raises Refused (409) and OSError."""
    distribution = _distribution()
    info = f"p2p_orchestrator-{distribution.version}.dist-info"
    files = {name: path.read_bytes() for name, path in _files()}
    files |= {
        f"{info}/{name}": (distribution.read_text(name) or "").encode() for name in ("METADATA", "entry_points.txt")
    }
    files[f"{info}/WHEEL"] = _WHEEL.encode()
    record = [f'"{name}",sha256={_digest(content)},{len(content)}\n' for name, content in files.items()]
    files[f"{info}/RECORD"] = "".join([*record, f"{info}/RECORD,,\n"]).encode()
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w") as archive:
        for name, content in files.items():
            entry = zipfile.ZipInfo(name)
            entry.external_attr = (0o100755 if content.startswith(b"#!") else 0o100644) << 16
            archive.writestr(entry, content, zipfile.ZIP_DEFLATED)
    return packed.getvalue()


def extras() -> set[str]:
    """Blocks. Raises Refused (409)."""
    return set(_distribution().metadata.get_all("Provides-Extra") or ())


def _distribution() -> metadata.Distribution:
    try:
        return metadata.distribution("p2p-orchestrator")
    except metadata.PackageNotFoundError:
        raise Refused(
            409, "the leader runs from a checkout that is not installed, so it has no release for a pool's machines; "
            "run `pip install -e .` in that checkout",
        ) from None  # fmt: skip


def _files() -> Iterator[tuple[str, Path]]:
    """The name in the wheel and the path of each file. `ROOT` is a checkout, or the installed package."""
    is_checkout = (ROOT / "p2p/installed.py").exists()
    yield f"{PACKAGE}/__init__.py", ROOT / ("p2p/installed.py" if is_checkout else "__init__.py")
    yield "p2p_orchestrator.pth", ROOT / ("p2p/installed.pth" if is_checkout else "../p2p_orchestrator.pth")
    yield f"{PACKAGE}/app.py", ROOT / "app.py"
    yield "hydra_plugins/p2p.py", ROOT / "p2p/client/integrations/hydra_plugins/p2p.py"
    for folder, shipped in _SHIPPED.items():
        for path in sorted((ROOT / folder).rglob("*")):
            inside, name = path.relative_to(ROOT / folder), path.relative_to(ROOT).as_posix()
            if path.is_file() and "__pycache__" not in inside.parts and re.fullmatch(shipped, inside.as_posix()):
                yield f"{PACKAGE}/{name}", path


def _digest(content: bytes) -> str:
    return base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=").decode()
