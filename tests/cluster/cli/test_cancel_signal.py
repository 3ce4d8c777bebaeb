"""``cancel --signal INT`` stops a program as Ctrl-C does in a terminal."""

from __future__ import annotations

import sys

import pytest

from p2p.cli import follow
from tests.support.inside import p2pctl
from tests.support.nodes import wait_until
from tests.support.patience import HUNG

# A second signal during the save would cost the model.
SAVES_ON_CTRL_C = """
import pathlib, time
try:
    print("training", flush=True)
    time.sleep(600)
except KeyboardInterrupt:
    time.sleep(1)
    pathlib.Path("model.pt").write_text("weights")
    raise SystemExit(130)
"""
COMMANDS = {
    "script": ["sh", "start.sh"],
    "uv": ["uv", "run", "--no-project", "--python", sys.executable, "train.py"],
}


@pytest.mark.parametrize("launcher", COMMANDS)
def test_model_that_is_saved_on_ctrl_c_comes_back(running_node, tmp_path, launcher, monkeypatch):
    monkeypatch.setattr(follow, "LAST_FILES_SECONDS", HUNG)
    (tmp_path / "train.py").write_text(SAVES_ON_CTRL_C)
    (tmp_path / "start.sh").write_text(f"{sys.executable} train.py\necho unreachable\n")
    started = p2pctl("run", "-d", "--", *COMMANDS[launcher], via=running_node, cwd=tmp_path)
    assert "--signal INT" in started.err
    job = started.out.strip()
    wait_until(lambda: "training" in p2pctl("logs", job, via=running_node).out)

    wrong = p2pctl("cancel", "--signal", "STOP", job, via=running_node)
    assert (wrong.code, running_node.job(job)["state"] == "cancelled") == (2, False)
    assert p2pctl("cancel", "--signal", "sigint", job, via=running_node).code == 0
    attached = p2pctl("run", "--attach", job, via=running_node, cwd=tmp_path)
    assert (attached.code, attached.out) == (121, "training\n"), attached.err
    assert (tmp_path / "model.pt").exists(), attached.err
