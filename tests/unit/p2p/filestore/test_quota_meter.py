"""The meter agrees with `du`, and reads only what has changed."""

from __future__ import annotations

import math
import os
import random
import shutil
import subprocess
from contextlib import closing

import pytest

from p2p.filestore.quota import meter
from p2p.filestore.quota.changes import DirectoryChanges
from p2p.filestore.quota.meter import LARGE_BYTES, Tally


@pytest.fixture(autouse=True)
def no_clock(monkeypatch):
    monkeypatch.setattr(meter, "PASS_SECONDS", math.inf)
    monkeypatch.setattr(meter, "SLICE_SECONDS", math.inf)


def du(folder):
    return int(subprocess.check_output(["du", "-sB1", folder]).split()[0]) - folder.stat().st_blocks * 512


def change(top, dice):
    folders = [top, *sorted(path for path in top.rglob("*") if path.is_dir())]
    files = sorted(top.rglob("*.bin"))
    old = dice.choice(folders)
    new = dice.choice(folders) / dice.choice("abc")
    file = new.with_suffix(".bin")
    match dice.randrange(7):
        case 0 | 1:
            new.mkdir(exist_ok=True)
        case 2 if old != top:
            shutil.rmtree(old)
        case 3 if not (new.exists() or new.is_relative_to(old)):
            old.rename(new)
        case 4 if files and not file.exists():
            os.link(dice.choice(files), file)
        case _:
            file.unlink(missing_ok=True)
            file.write_bytes(bytes(LARGE_BYTES * dice.randint(1, 3)))


@pytest.mark.parametrize("watches", [1000, 2, 0])
def test_total_equals_du_after_random_changes(tmp_path, monkeypatch, watches):
    if watches < 1000:
        monkeypatch.setattr(meter, "PASS_SECONDS", 0)
    dice = random.Random(watches)
    with closing(Tally(tmp_path.stat().st_dev, DirectoryChanges(watches))) as tally:
        for _ in range(30):
            for _ in range(5):
                change(tmp_path, dice)
            while tally.update([str(tmp_path)]):
                pass
            assert tally.used_bytes == du(tmp_path)


def test_only_a_changed_directory_is_read_again(tmp_path, monkeypatch):
    for name in "abc":
        (tmp_path / name).mkdir()
    with (
        closing(Tally(tmp_path.stat().st_dev, DirectoryChanges(1000))) as tally,
        (tmp_path / "b/log").open("wb", 0) as log,
    ):
        tally.update([str(tmp_path)])
        read = []
        original = meter._list
        monkeypatch.setattr(meter, "_list", lambda path, device: read.append(path) or original(path, device))
        log.write(bytes(10_000))
        tally.update([str(tmp_path)])
        assert (read, tally.used_bytes) == ([str(tmp_path / "b")], du(tmp_path))
