"""Rebuilds a wheel from the installed distribution, so that a ``p2pctl`` without a checkout can ship itself.

The installer lists every file that it wrote in ``RECORD`` (packaging.python.org, "Recording installed projects"). Those
that came from the wheel are zipped again. This needs neither a build backend nor a network, and files that a user has
put beside them are left out.
"""

from __future__ import annotations

import base64
import csv
import hashlib
import io
import zipfile
from pathlib import Path, PurePosixPath

DISTRIBUTION = "p2p_orchestrator"
# Other files in the .dist-info directory, such as INSTALLER and direct_url.json, describe the local installation.
WHEEL_METADATA = ("METADATA", "WHEEL", "entry_points.txt", "licenses")


def repack(site_packages: Path, folder: Path) -> Path:
    """Writes a wheel of the distribution in `site_packages` to `folder`, and returns its path.

    Raises OSError if the installation is incomplete."""
    found = list(site_packages.glob(f"{DISTRIBUTION}-*.dist-info"))
    if len(found) != 1:
        raise OSError(f"expected one {DISTRIBUTION}-*.dist-info in {site_packages}, found {len(found)}")
    info = found[0]
    rows = csv.reader((info / "RECORD").read_text(encoding="utf-8").splitlines())
    names = sorted(row[0] for row in rows if row and _came_from_wheel(PurePosixPath(row[0]), info.name))
    path = folder / f"{info.stem}-py3-none-any.whl"
    record = io.StringIO()
    writer = csv.writer(record, lineterminator="\n")
    with zipfile.ZipFile(path, "w") as wheel:
        for name in names:
            content = (site_packages / name).read_bytes()
            entry = zipfile.ZipInfo.from_file(site_packages / name, name, strict_timestamps=False)
            wheel.writestr(entry, content, zipfile.ZIP_DEFLATED)
            digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=").decode()
            writer.writerow([name, f"sha256={digest}", len(content)])
        writer.writerow([f"{info.name}/RECORD", "", ""])
        wheel.writestr(f"{info.name}/RECORD", record.getvalue())
    return path


def _came_from_wheel(path: PurePosixPath, info_name: str) -> bool:
    """False for what the installer generated: scripts outside site-packages, bytecode and its own metadata."""
    if path.parts[0] == info_name:
        return path.parts[1] in WHEEL_METADATA
    return not path.is_absolute() and path.parts[0] != ".." and path.suffix != ".pyc"
