"""``scripts/lab`` and its ``lab`` command. The machines fail like real ones."""

from __future__ import annotations

import subprocess

import pytest

from tests.lab import packages
from tests.support.repository import ROOT

pytestmark = pytest.mark.campaign("hosts")


def test_scripts_lab_runs_a_command_on_the_laptop_and_leaves_nothing_behind(tmp_path):
    script = """
    lab add box-4 && grep -q box-4 config/hosts.yaml
    ssh box-4 'echo flushed > kept && sync && echo unflushed > lost; cat /proc/sys/kernel/random/boot_id' > boot
    lab off box-4 && lab on box-4
    ssh box-4 'cat kept; [ -s lost ] || echo lost; grep -qv '$(cat boot)' /proc/sys/kernel/random/boot_id && echo new'
    lab disconnect box-4 && { ssh -o ConnectTimeout=1 box-4 true || echo unreachable; }
    lab reconnect box-4 && ssh box-4 hostname
    lab gpu box-4 occupy 0 500 > /dev/null && lab gpu box-4 upgrade && { ssh box-4 use-gpu true || echo mismatch; }
    lab gpu box-4 repair && ssh box-4 'use-gpu python3 -c "import ctypes; ctypes.CDLL(\\"libnvidia-ml.so.1\\")"'
    lab gpu box-4 lose 1 || echo rejected
    exit 7
    """
    variables = (f"TMPDIR={tmp_path}", f"XDG_CACHE_HOME={packages.CACHE.parent}")
    command = ["env", *variables, ROOT / "scripts/lab", "--no-up", "bash", "-ec", script]
    done = subprocess.run(command, capture_output=True, text=True)
    shown = [line for line in done.stdout.splitlines() if line != "Done."]
    expected = ["flushed", "lost", "new", "unreachable", "box-4", "mismatch", "rejected"]
    assert (done.returncode, shown) == (7, expected), done.stderr
    assert not list(tmp_path.glob("p2p-lab-*"))
