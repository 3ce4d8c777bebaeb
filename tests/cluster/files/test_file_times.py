"""Files keep their modification times on their way through a cluster."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.support.cli import DONE
from tests.support.inside import p2pctl
from tests.support.nodes import NodeProcess

FIRST_SECONDS = 1_600_000_000
COUNTS = pytest.mark.parametrize("count", [3, 400], ids=["few", "many"])


def said(node: NodeProcess, *arguments: str | Path, cwd: Path) -> str:
    result = p2pctl(*arguments, via=node, cwd=cwd)
    assert result.code == DONE and "time of their" not in result.err, result.err
    return result.out.strip()


def expected(count: int) -> dict[str, int]:
    return {f"step-{number}": FIRST_SECONDS + number for number in range(1, count + 1)}


def times_in(folder: Path) -> dict[str, int]:
    return {path.name: int(path.stat().st_mtime) for path in folder.iterdir()}


def seen_by_job(node: NodeProcess, folder: str, *flags: str, cwd: Path) -> dict[str, int]:
    lines = said(node, "submit", "--wait", *flags, "--", "sh", "-c", f"cd {folder}; stat -c '%n %Y' *", cwd=cwd)
    return {name: int(seconds) for name, seconds in map(str.split, lines.splitlines())}


@COUNTS
def test_outputs_keep_their_times(running_node: NodeProcess, tmp_path: Path, count: int) -> None:
    node, name = running_node, f"nets-{count}"
    script = (
        f"mkdir m; for n in $(seq {count}); do echo $n > m/step-$n; touch -d @$(({FIRST_SECONDS} + n)) m/step-$n; done"
    )
    job = said(node, "submit", "--no-cwd", "--publish", name, "--output", "m", "--", "sh", "-c", script, cwd=tmp_path)
    said(node, "wait", job, cwd=tmp_path)
    assert seen_by_job(node, "in/m", "--from", f"{job}:in", cwd=tmp_path) == expected(count)
    assert seen_by_job(node, "m", "--from", f"{job}:.", cwd=tmp_path) == expected(count)
    for form, folder in (("", "in/m"), ("@latest", "in/m"), ("@last2", "in/00000001/m")):
        assert seen_by_job(node, folder, "--input", f"{name}{form}:in", cwd=tmp_path) == expected(count)
    said(node, "fetch", job, "fetched", cwd=tmp_path)
    assert times_in(tmp_path / "fetched/m") == expected(count)


@COUNTS
def test_upload_keeps_its_times(running_node: NodeProcess, tmp_path: Path, count: int) -> None:
    node, name = running_node, f"data-{count}"
    (tmp_path / "data").mkdir()
    for path, seconds in expected(count).items():
        (tmp_path / "data" / path).write_text("same")
        os.utime(tmp_path / "data" / path, (seconds, seconds))
    said(node, "files", "put", "data", name, cwd=tmp_path)
    (tmp_path / "data/step-1").touch()
    assert "unchanged" in said(node, "files", "put", "data", name, cwd=tmp_path)
    for mode in ("copy", "overlay"):
        flags = ("--input", f"{name}:in", "--env", f"P2P_INPUT_MODE={mode}")
        assert seen_by_job(node, "in", *flags, cwd=tmp_path) == expected(count)
    said(node, "files", "get", name, "copy", cwd=tmp_path)
    assert times_in(tmp_path / "copy") == expected(count)


def test_single_file_keeps_its_time(running_node: NodeProcess, tmp_path: Path) -> None:
    (tmp_path / "net").write_text("weights")
    os.utime(tmp_path / "net", ns=(0, time_ns := FIRST_SECONDS * 10**9 + 123))
    said(running_node, "files", "put", "net", "net", cwd=tmp_path)
    said(running_node, "files", "get", "net", "copy", cwd=tmp_path)
    assert (tmp_path / "copy").stat().st_mtime_ns == time_ns
