"""The order of ctimes on file systems with a coarse clock, which are simulated."""

from __future__ import annotations

import stat
from itertools import pairwise
from types import SimpleNamespace

import pytest

from p2p.job_folder import file_times
from p2p.job_folder.file_times import WantedFileTimes
from p2p.snapshots import statuses


class Disk:
    """Every path is a file. Those below ``/far`` are on a server whose clock is `behind` seconds."""

    def __init__(self, monkeypatch, tick, behind=0.0):
        self.tick, self.behind, self.now, self.files = tick, behind, 1e6 + 0.0005, {}
        monkeypatch.setattr(file_times, "os", self)
        monkeypatch.setattr(file_times, "monotonic", lambda: self.now)
        monkeypatch.setattr(file_times, "sleep", self.sleep)

    def sleep(self, seconds):
        self.now += seconds

    def lstat(self, path):
        atime_ns, mtime_ns, ctime_ns = self.files.get(path, (0, 0, 0))
        times = {"st_atime_ns": atime_ns, "st_mtime_ns": mtime_ns, "st_ctime_ns": ctime_ns}
        return SimpleNamespace(st_mode=stat.S_IFREG, st_dev=path.startswith(b"/far"), **times)

    def utime(self, path, ns, follow_symlinks):
        now = self.now - self.behind * path.startswith(b"/far")
        self.files[path] = (*ns, round(now // self.tick * self.tick * 1e9))

    def order(self, paths):
        """Return the number of ties and the seconds that it took."""
        began = self.now
        tied = statuses.set_in_order(enumerate(WantedFileTimes(path, stat.S_IFREG, None, 1, 1) for path in paths))
        return tied, self.now - began

    def is_strict(self, paths):
        return all(self.files[older][2] < self.files[newer][2] for older, newer in pairwise(paths))


def saves(count, folder=b"/out"):
    return [b"%b/epoch-%d.pt" % (folder, number) for number in range(count)]


@pytest.mark.parametrize(("tick", "count"), [(0.004, 1_500), (1.0, 30), (2.0, 10)])
def test_order_is_strict_despite_a_coarse_clock(monkeypatch, tick, count):
    disk = Disk(monkeypatch, tick)
    assert disk.order(saves(count))[0] == 0
    assert disk.is_strict(saves(count))


@pytest.mark.parametrize(("tick", "most_seconds"), [(0.004, 10), (1.0, 35)])
def test_limited_waits_go_to_the_newest_of_each_series_and_nothing_is_reversed(monkeypatch, tick, most_seconds):
    disk = Disk(monkeypatch, tick)
    paths = [*saves(100), *(b"/out/%d/%d.png" % divmod(number, 50) for number in range(5_000))]
    tied, seconds = disk.order(paths)
    assert tied and seconds < most_seconds
    assert disk.is_strict(paths[90:100]) and disk.is_strict(paths[-2:])
    assert sorted(paths, key=lambda path: disk.files[path][2]) == paths


def test_server_whose_clock_is_behind_has_its_own_order_and_causes_no_long_wait(monkeypatch):
    disk = Disk(monkeypatch, 0.004, behind=600)
    near, far = saves(50), saves(50, b"/far")
    assert disk.order([path for pair in zip(near, far, strict=True) for path in pair])[1] < 1
    assert disk.is_strict(near) and disk.is_strict(far)


def test_volume_whose_ctimes_never_advance_is_waited_for_once(monkeypatch):
    tied, seconds = Disk(monkeypatch, 1e5).order(saves(20))
    assert tied == 19 and seconds < 3


def test_files_that_are_in_order_stay_untouched(monkeypatch):
    disk = Disk(monkeypatch, 0.004)
    disk.order(saves(5))
    before = dict(disk.files)
    disk.sleep(60)
    disk.order(saves(5))
    assert disk.files == before
