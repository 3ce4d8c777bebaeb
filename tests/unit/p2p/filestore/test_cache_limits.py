"""Caches stay within their limit, lose their least recently used part first, and keep what is in use."""

from __future__ import annotations

import fcntl
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from config.settings import FileSettings
from coordination.space import node_plan
from p2p.filestore.freeing import cache_limits
from p2p.filestore.freeing.cache_limits import CacheLimits
from p2p.filestore.freeing.cleaner import NoRoom
from p2p.filestore.freeing.package_caches import PackageCaches
from p2p.filestore.storing.cache_entries import CacheEntry
from tests.unit.p2p.filestore.test_cleaner import HOUR, KeptStore
from tests.unit.p2p.transfer.trees import kept, written


class Caches(KeptStore):
    """The limit is 2,500 bytes, and the store has space for 5,000."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder, room=5_000)
        settings = FileSettings(cache_disk_share=2_500 / shutil.disk_usage(folder).total)
        self.in_use, self.knows_jobs = set[str](), True
        packages = PackageCaches([folder / "uv-cache"], folder / "caches", folder / "caches.lock")
        self.limits = CacheLimits(self.store, settings, self.ask, packages=packages, knows_jobs=lambda: self.knows_jobs)
        self.cleaner._free_caches = self.limits.free
        self.store.cached.in_use.append(lambda: self.in_use)

    def use(self, name: str, root: str = "") -> str:
        root = root or self.add(name)
        self.store.cached.use(CacheEntry(name, root, b"", name, True))
        return root


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Caches:
    monkeypatch.setattr(cache_limits, "RECENT_SECONDS", 0.0)
    monkeypatch.setattr(node_plan, "CACHE_SHORT_BYTES", 0)
    return Caches(tmp_path)


@contextmanager
def shared_lock(path: Path) -> Iterator[None]:
    with path.open("ab") as file:
        fcntl.flock(file, fcntl.LOCK_SH)
        yield


def test_least_recently_used_entries_are_evicted_but_none_in_use(node):
    a, b, _, _ = map(node.use, "abcd")
    node.in_use.add(a)
    node.use("b")
    node.limits.trim()
    assert (node.roots(), node.limits.used_bytes, node.store.used_bytes) == ({a, b}, 2_000, 2_000)


def test_entry_that_was_just_used_may_exceed_the_limit(node, monkeypatch):
    monkeypatch.setattr(cache_limits, "RECENT_SECONDS", HOUR)
    roots = set(map(node.use, "abc"))
    node.limits.trim()
    assert node.roots() == roots


def test_files_that_entries_share_count_once(node):
    for name in "abc":
        node.use(name, kept(node.store, node.folder / name, {"same": b"x" * 2_000, "own": name.encode()}))
    node.limits.trim()
    assert (len(node.roots()), node.limits.used_bytes) == (3, 2_003)


def test_cached_tree_outlasts_the_retention_period_but_gives_way_to_arriving_files(node):
    _, b, c = map(node.use, "abc")
    node.later = 100 * HOUR
    node.settle()
    assert node.cleaner.tidy() == 0
    with pytest.raises(NoRoom):
        node.cleaner.make_room(9_000)
    assert len(node.roots()) == 3, "evictions would not have helped"
    node.cleaner.make_room(2_500)
    assert node.roots() == {b, c}


def test_clean_keeps_trees_that_are_needed_or_are_being_returned(node):
    needed, returned, _ = map(node.use, "abc")
    node.needed.add(needed)
    node.store.cached.hold("b")
    assert node.limits.clean(0) == 0
    node.limits.clean()
    assert node.roots() == {needed, returned}


def test_nothing_is_evicted_without_a_leader_or_before_the_running_jobs_are_known(node):
    root, node.leads = node.use("a"), False
    node.limits.clean()
    node.leads, node.knows_jobs = True, False
    node.limits.clean()
    assert node.store.cached.has_root(root)


def test_build_cache_counts_its_unshared_files_and_stays_during_a_build(node):
    written(node.folder / "caches/uv", {"own": b"x" * 100, "shared": b"x" * 5_000})
    os.link(node.folder / "caches/uv/shared", node.folder / "elsewhere")
    os.link(node.folder / "caches/uv/own", node.folder / "caches/uv/again")
    with shared_lock(node.folder / "caches.lock"):
        assert (node.limits.clean(), node.limits.used_bytes) == (0, 100)
    assert (node.limits.clean(), list((node.folder / "caches").iterdir())) == (100, [])


def test_uv_cache_and_environments_of_scripts_stay_only_while_they_are_used(node):
    cache = node.folder / "uv-cache"
    written(cache, dict.fromkeys(("archive-v0/a/f", "environments-v2/idle/f", "environments-v2/running/f"), b"x"))
    with shared_lock(cache / ".lock"):
        assert node.limits.clean() == 0, "uv may be installing"
    env = {"VIRTUAL_ENV": str(cache / "environments-v2/running")}
    with subprocess.Popen(
        ["/bin/sh", "-c", "echo; read x"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=env
    ) as job:
        job.stdout.readline()
        assert node.limits.clean() == 1
        assert not (cache / "environments-v2/idle").exists()
    assert (node.limits.clean(), [path.name for path in cache.iterdir()]) == (2, [".lock"])
