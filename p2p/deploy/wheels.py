"""Builds a wheel of the running code, without a build backend or a network, and lists the files of a checkout.

An installation lists its files in ``RECORD`` (packaging.python.org, "Recording installed projects"), and a checkout in
``pyproject.toml``. Files that a user has put beside them, such as ``config/hosts.yaml`` and tokens, are left out.
"""

from __future__ import annotations

import base64
import csv
import hashlib
import io
import tomllib
import zipfile
from collections.abc import Iterator
from importlib import metadata
from pathlib import Path, PurePosixPath
from typing import Any, NamedTuple

from pathspec import GitIgnoreSpec

ROOT = Path(__file__).resolve().parents[2]
DISTRIBUTION = "p2p_orchestrator"
# Other files in the .dist-info directory, such as INSTALLER and direct_url.json, describe the local installation.
_METADATA = ("METADATA", "WHEEL", "entry_points.txt", "licenses")
_WHEEL = b"Wheel-Version: 1.0\nGenerator: p2p-orchestrator\nRoot-Is-Purelib: true\nTag: py3-none-any\n"


class Wheel(NamedTuple):
    """The same code has the same content."""

    file_name: str
    content: bytes


def is_checkout() -> bool:
    return (ROOT / "pyproject.toml").exists()


def running() -> Wheel:
    """Blocks for about a second. Raises OSError, and PackageNotFoundError in a checkout that is not installed."""
    info, files = _of_checkout() if is_checkout() else _of_installation(ROOT.parent)
    packed, record = io.BytesIO(), io.StringIO()
    rows = [[name, f"sha256={_digest(files[name])}", len(files[name])] for name in sorted(files)]
    csv.writer(record, lineterminator="\n").writerows([*rows, [f"{info}/RECORD", "", ""]])
    with zipfile.ZipFile(packed, "w") as archive:
        for name, content in [*sorted(files.items()), (f"{info}/RECORD", record.getvalue().encode())]:
            entry = zipfile.ZipInfo(name)
            entry.external_attr = (0o100755 if content.startswith(b"#!") else 0o100644) << 16
            archive.writestr(entry, content, zipfile.ZIP_DEFLATED)
    return Wheel(f"{info.removesuffix('.dist-info')}-py3-none-any.whl", packed.getvalue())


def sources(root: Path) -> Iterator[str]:
    """The files that name the release of a checkout and that its backend needs, relative to `root`, in order."""
    table = _build_table(root)
    excluded = GitIgnoreSpec.from_lines(table["exclude"])
    yield from (name for name in ("pyproject.toml", "README.md", "LICENSE", "app.py") if (root / name).exists())
    for folder in table["only-include"]:
        is_whole = folder in ("p2p", "scripts")  # what the wheel omits there is the project's, and not the user's
        yield from (name for name in _files(root, folder) if is_whole or not excluded.match_file(name))


def _of_checkout() -> tuple[str, dict[str, bytes]]:
    """The .dist-info directory and the files. A test compares them with the wheel that the backend builds."""
    table, installed = _build_table(ROOT), metadata.distribution(DISTRIBUTION)
    excluded, info = GitIgnoreSpec.from_lines(table["exclude"]), f"{DISTRIBUTION}-{installed.version}.dist-info"
    files = {f"{info}/{name}": (installed.read_text(name) or "").encode() for name in ("METADATA", "entry_points.txt")}
    files[f"{info}/WHEEL"] = _WHEEL
    files |= {f"{info}/licenses/{name}": (ROOT / name).read_bytes() for name in _files(ROOT, "LICENSE")}
    for source, target in (table["sources"] | table["force-include"]).items():
        for name in _files(ROOT, source):
            if source in table["force-include"] or not excluded.match_file(name):
                files[target + name.removeprefix(source)] = (ROOT / name).read_bytes()
    return info, files


def _of_installation(site_packages: Path) -> tuple[str, dict[str, bytes]]:
    found = list(site_packages.glob(f"{DISTRIBUTION}-*.dist-info"))
    if not found:
        raise OSError(f"there is no {DISTRIBUTION}-*.dist-info in {site_packages}")
    newest = max(found, key=lambda folder: folder.stat().st_mtime)  # `pip install --target` leaves the earlier ones
    info, rows = newest.name, csv.reader((newest / "RECORD").read_text(encoding="utf-8").splitlines())
    names = (row[0] for row in rows if row and _came_from_wheel(PurePosixPath(row[0]), info))
    return info, {name: (site_packages / name).read_bytes() for name in names}


def _came_from_wheel(path: PurePosixPath, info: str) -> bool:
    """False for what the installer generated: scripts outside site-packages, bytecode and its own metadata."""
    if path.parts[0] == info:
        return path.parts[1] in _METADATA
    return not path.is_absolute() and path.parts[0] != ".." and path.suffix != ".pyc"


def _build_table(root: Path) -> dict[str, Any]:
    tools = tomllib.loads((root / "pyproject.toml").read_text(encoding="utf-8"))["tool"]
    return dict(tools["hatch"]["build"]["targets"]["wheel"])


def _files(root: Path, name: str) -> Iterator[str]:
    """The file of this name, or the files in this folder, without bytecode."""
    for path in [root / name, *sorted((root / name).rglob("*"))]:
        if path.is_file() and "__pycache__" not in (inside := path.relative_to(root)).parts and path.suffix != ".pyc":
            yield inside.as_posix()


def _digest(content: bytes) -> str:
    return base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=").decode()
