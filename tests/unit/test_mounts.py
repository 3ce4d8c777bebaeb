"""A killed test run leaves nothing mounted."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.nodes import ROOT, wait_until
from tests.support.platforms.mounts import mounted

TMPFS = ("-t", "tmpfs", "-o", "size=1m", "none")


def test_mount_is_removed_after_the_block_and_after_a_kill(tmp_path: Path) -> None:
    with mounted(tmp_path, *TMPFS) as why:
        if why:
            pytest.skip(f"needs a file system of its own: {why}")
        assert tmp_path.is_mount()
    assert not tmp_path.is_mount()
    held = f"""if True:
        import sys
        from pathlib import Path
        from tests.support.platforms.mounts import mounted
        with mounted(Path(sys.argv[1]), *{TMPFS}):
            print(Path(sys.argv[1]).is_mount(), flush=True)
            sys.stdin.read()"""
    with subprocess.Popen(
        [sys.executable, "-c", held, tmp_path], cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout is not None and process.stdout.readline() == "True\n"
        process.kill()
    wait_until(lambda: not tmp_path.is_mount())


def test_failed_mount_yields_the_reason(tmp_path: Path) -> None:
    with mounted(tmp_path, "-t", "no_such_kind", "none") as why:
        assert why
    assert not tmp_path.is_mount()
