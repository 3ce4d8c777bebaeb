"""The on-host program, run as on a real host: from standard input, by a Python without packages."""

from __future__ import annotations

import io
import json
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from p2p.deploy import host


def run(folder: Path, archive: bytes, *orders: dict[str, object], size: int | None = None) -> tuple[int, list[object]]:
    """Returns the program's exit code and responses."""
    spec = {"dir": str(folder / "fleet"), "node_id": "n1", "data_dir": str(folder / "data"), "address": "", "port": 1}
    lines = [json.dumps({**order, "host": {**spec, "service": "nohup", "unit": "x"}}) for order in orders]
    done = subprocess.run(
        [sys.executable, "-I", "-S", "-c", host.start_command(size or len(archive))],
        input=archive + "\n".join([*lines, ""]).encode(),
        capture_output=True,
        cwd=folder,
    )
    return done.returncode, [json.loads(line) for line in done.stdout.splitlines()]


def test_program_handles_requests_in_order_and_leaves_no_files(tmp_path: Path) -> None:
    code, answers = run(tmp_path, host.pack_program(), {"op": "pulse"}, {"op": "switch", "release": "1"})
    failed = {"failed": "release 1 is not installed here", "hint": ""}
    assert (code, answers) == (1, [{"done": {"node_pid": None, "ready": None}}, failed])
    assert list(tmp_path.iterdir()) == []


def test_archive_is_reproducible_and_contains_only_source(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    before = host.pack_program()
    names = zipfile.ZipFile(io.BytesIO(before)).namelist()
    assert "p2p/deploy/onhost/program.py" in names and all(name.endswith(".py") for name in names)
    copy = tmp_path / "onhost"
    (copy / "__pycache__").mkdir(parents=True)
    (copy / "__pycache__/program.cpython-311.pyc").write_bytes(b"x")
    for name in reversed(names):
        if name.startswith(host.ONHOST):
            (copy / Path(name).name).write_bytes(Path(host.__file__).parents[2].joinpath(name).read_bytes())
    monkeypatch.setattr(host, "__file__", str(tmp_path / "host.py"))
    assert host.pack_program() == before


def test_truncated_archive_does_nothing(tmp_path: Path) -> None:
    """The connection may break during the upload."""
    whole = host.pack_program()
    assert run(tmp_path, whole[: len(whole) // 2], size=len(whole)) == (1, [])
