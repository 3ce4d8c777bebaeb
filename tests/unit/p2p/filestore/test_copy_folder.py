"""A copy of a folder that contains a Python environment works without the original."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from p2p.filestore.copy_folder import copy_folder


def test_copied_environment_works_and_keeps_only_the_installers_hard_links(tmp_path: Path) -> None:
    source, copy = tmp_path / "source", tmp_path / "else where" / "copy"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", source / ".venv"], check=True)
    (packages,) = (source / ".venv/lib").glob("python*/site-packages")
    (cached := tmp_path / "cached.py").write_text("WHOSE = 'the cache'")
    (packages / "shared.py").hardlink_to(cached)
    (packages / "mine.pth").write_text(f"{source}/src\n")
    (source / "src").mkdir()
    (source / "src/mine.py").write_text("import shared\nprint(__file__, shared.WHOSE)\n")
    (source / "data.txt").hardlink_to(source / "src/mine.py")
    tool = source / ".venv/bin/tool"
    tool.write_text(f"#!/bin/sh\nexec '{source}/.venv/bin/python' -m mine\n")
    tool.chmod(0o755)
    copy.parent.mkdir()
    copy_folder(source, copy)
    source.rename(tmp_path / "gone")
    assert subprocess.check_output([copy / ".venv/bin/tool"], text=True) == f"{copy}/src/mine.py the cache\n"
    copied = copy / packages.relative_to(source) / "shared.py"
    assert copied.samefile(cached)
    assert {(copy / name).stat().st_nlink for name in ("data.txt", "src/mine.py")} == {1}, "the job may write into them"
