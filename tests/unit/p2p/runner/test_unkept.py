"""The search for files that a command wrote in its container."""

from __future__ import annotations

import json
import os
import shutil
from types import SimpleNamespace

from p2p.runner.containers import unkept


def test_file_that_was_copied_with_its_old_time_is_found(tmp_path):
    since_ns = tmp_path.stat().st_ctime_ns
    copied, of_image = tmp_path / "export/model.pt", tmp_path / "app/run.sh"
    for path in (copied, of_image):
        path.parent.mkdir()
        path.write_text("x")
        os.utime(path, (1, 1))
    os.utime(of_image.parent, (1, 1))  # as if the command had only changed the permissions of the file
    unkept.report([str(tmp_path)], [], since_ns, rescue="", folder=str(tmp_path), makes_copies=False)
    assert json.loads((tmp_path / unkept.FILE).read_text())["lost"] == {str(copied): 1}


def test_files_are_copied_into_a_third_of_the_free_space(tmp_path, monkeypatch):
    container, folder = tmp_path / "container", tmp_path / "attempt"
    container.mkdir()
    folder.mkdir()
    (container / "small.pt").write_text("x" * 20)
    (container / "large.pt").write_text("x" * 30)

    def disk_usage(path):
        """Another job copies as much."""
        return SimpleNamespace(free=180 - 2 * sum(file.stat().st_size for file in folder.rglob("*.pt")))

    monkeypatch.setattr(shutil, "disk_usage", disk_usage)
    unkept.report([str(container)], [], 0, rescue="", folder=str(folder), makes_copies=True)
    assert [path.name for path in (folder / unkept.COPIES).rglob("*.pt")] == ["large.pt"]
    assert json.loads((folder / unkept.FILE).read_text())["lost"] == {str(container / "small.pt"): 20}
