"""Tiny conda channels in folders, which need no network and take no time to solve."""

from __future__ import annotations

import hashlib
import io
import json
import platform
import tarfile
from pathlib import Path

SUBDIR = {"x86_64": "linux-64", "aarch64": "linux-aarch64"}[platform.machine()]


def make_channel(folder: Path, *packages: str) -> str:
    """Returns the channel's URL. Each package is "NAME VERSION BUILD DEPENDENCY...", and has a program of its name."""
    for subdir in (SUBDIR, "noarch", "osx-arm64"):
        (folder / subdir).mkdir(parents=True)
        records = dict(_make_package(folder / subdir, *package.split()) for package in packages if subdir != "noarch")
        (folder / subdir / "repodata.json").write_text(json.dumps({"info": {"subdir": subdir}, "packages": records}))
    return folder.as_uri()


def _make_package(folder: Path, name: str, version: str, build: str, *depends: str) -> tuple[str, dict]:
    record = {"name": name, "version": version, "build": build, "build_number": 0, "depends": depends}
    record["subdir"], program = folder.name, f"#!/bin/sh\necho {name} {version}\n"
    about = {"_path": f"bin/{name}", "path_type": "hardlink", "size_in_bytes": len(program)}
    about["sha256"] = hashlib.sha256(program.encode()).hexdigest()
    files = {
        f"bin/{name}": program,
        "info/index.json": json.dumps(record),
        "info/files": f"bin/{name}\n",
        "info/paths.json": json.dumps({"paths": [about], "paths_version": 1}),
    }
    with tarfile.open(file := folder / f"{name}-{version}-{build}.tar.bz2", "w:bz2") as archive:
        for path, text in files.items():
            member = tarfile.TarInfo(path)
            member.size, member.mode = len(text), 0o755
            archive.addfile(member, io.BytesIO(text.encode()))
    content = file.read_bytes()
    digests = {kind: hashlib.new(kind, content).hexdigest() for kind in ("md5", "sha256")}
    return file.name, record | digests | {"size": len(content)}
