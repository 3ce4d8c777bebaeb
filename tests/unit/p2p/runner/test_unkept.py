"""The search for files that a command wrote in its container."""

from __future__ import annotations

import json
import os

from p2p.runner.containers import unkept


def test_file_that_was_copied_with_its_old_time_is_found(tmp_path):
    since_ns = tmp_path.stat().st_ctime_ns
    copied, of_image = tmp_path / "export/model.pt", tmp_path / "app/run.sh"
    for path in (copied, of_image):
        path.parent.mkdir()
        path.write_text("x")
        os.utime(path, (1, 1))
    os.utime(of_image.parent, (1, 1))  # as if the command had only changed the permissions of the file
    unkept.report([str(tmp_path)], [], since_ns, rescue="", folder=str(tmp_path))
    assert json.loads((tmp_path / unkept.FILE).read_text())["lost"] == {str(copied): 1}
