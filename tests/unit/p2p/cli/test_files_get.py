"""`p2pctl files get` into a place that has another version of the name."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from p2p.transfer.fetching import fetch_log, landing
from tests.support.cli import Said
from tests.support.inside import p2pctl
from tests.unit.p2p.cli.cluster_files import FakeNode, Files, fake_node

FIRST = {"config": b"same", "index": b"1", "model": b"old", "extra/notes": b"old"}
SECOND = {"config": b"same", "index": b"12", "shard-1": b"new", "extra": b"now a file"}


class Laptop:
    def __init__(self, node: FakeNode, folder: Path) -> None:
        self.node, self.out, self._cache = node, folder / "out", folder / "cache"

    def get(self, files: Files | None = None, name: str = "chat") -> Said:
        """Adds the files as a version, and downloads the name."""
        if files is not None:
            versions = self.node.names.setdefault(name, [])
            number = len(versions) + 1
            versions.insert(0, {"name": name, "version": number, "created_at": 1e9 + number, **self.node.add(files)})
        words = ("--url", self.node.url, "files", "get", name, "out")
        return p2pctl(*words, cwd=self.out.parent, XDG_CACHE_HOME=str(self._cache))

    def forget(self) -> None:
        """As if the folder had been downloaded by an earlier release, or on another machine."""
        shutil.rmtree(self._cache)

    def files(self) -> Files:
        return {str(path.relative_to(self.out)): path.read_bytes() for path in self.out.rglob("*") if path.is_file()}


@pytest.fixture
def laptop(tmp_path: Path) -> Iterator[Laptop]:
    with fake_node() as node:
        yield Laptop(node, tmp_path)


@pytest.mark.parametrize("history", ["known", "dropped in the cluster", "unknown", "copied"])
def test_other_version_is_replaced_completely_and_the_users_files_stay(laptop: Laptop, history: str) -> None:
    laptop.get(FIRST)
    (laptop.out / "mine").write_bytes(b"old")
    if history == "dropped in the cluster":
        laptop.node.trees.clear()
    elif history == "unknown":
        laptop.forget()
    elif history == "copied":
        earlier = laptop.out.rename(laptop.out.with_name("earlier"))
        shutil.copytree(earlier, laptop.out, copy_function=shutil.copyfile)
    said = laptop.get(SECOND)
    assert (said.code, "2 deleted" in said.out, laptop.files()) == (0, True, {**SECOND, "mine": b"old"})


@pytest.mark.parametrize("is_known", [True, False])
@pytest.mark.parametrize("path", ["index", "model", "shard-1"])
def test_file_of_the_user_in_the_way_leaves_the_folder_unchanged(laptop: Laptop, path: str, is_known: bool) -> None:
    laptop.get(FIRST)
    (laptop.out / path).write_bytes(b"mine")
    if not is_known:
        laptop.forget()
    for said in (laptop.get(SECOND), laptop.get()):
        assert (said.code, laptop.files()) == (1, {**FIRST, path: b"mine"})
    assert not is_known or f"out/{path}" in said.err


def test_remains_of_a_version_in_an_unknown_folder_are_named(laptop: Laptop) -> None:
    laptop.get({"readme": b"text", "model": b"old"})
    (laptop.out / "readme").unlink()
    laptop.forget()
    said = laptop.get({"shard-1": b"new"})
    assert (said.code, "out/model" in said.err, laptop.files()) == (1, True, {"model": b"old"})


def test_equal_files_of_the_user_and_of_another_name_are_not_deleted(laptop: Laptop) -> None:
    laptop.out.mkdir()
    (laptop.out / "licence").write_bytes(b"MIT")
    laptop.get({"licence": b"MIT", "vocab": b"shared", "model": b"old"})
    laptop.get({"vocab": b"shared", "merges": b"m"}, name="tokenizer")
    assert laptop.get({"shard-1": b"new"}).code == 0
    assert sorted(laptop.files()) == ["licence", "merges", "shard-1", "vocab"]


def test_single_file_is_replaced(laptop: Laptop) -> None:
    laptop.get({"": b"1"})
    assert (laptop.get({"": b"12"}).code, laptop.out.read_bytes()) == (0, b"12")
    laptop.out.write_bytes(b"mine")
    assert (laptop.get({"": b"3"}).code, laptop.out.read_bytes()) == (1, b"mine")
    assert sorted(path.name for path in laptop.out.parent.iterdir()) == ["cache", "out"]


def test_folder_and_single_file_replace_each_other_inside_a_folder(laptop: Laptop) -> None:
    laptop.get(FIRST)
    assert (laptop.get({"": b"all"}).code, laptop.files()) == (0, {"chat": b"all"})
    assert not (laptop.out / "extra").exists()
    assert (laptop.get(SECOND).code, laptop.files()) == (0, SECOND)


@pytest.mark.parametrize("written", range(3))
def test_replacement_that_was_killed_is_completed(
    laptop: Laptop, monkeypatch: pytest.MonkeyPatch, written: int
) -> None:
    put, turns = landing._Landing._put, iter(range(9))

    def put_until_killed(*arguments, **options) -> None:
        if next(turns) == written:
            patch.setattr(fetch_log.FetchLog, "save", lambda _: None)
            raise OSError("killed")
        put(*arguments, **options)

    laptop.get(FIRST)
    laptop.forget()
    with monkeypatch.context() as patch:
        patch.setattr(landing._Landing, "_put", put_until_killed)
        assert laptop.get(SECOND).code == 1
    assert (laptop.get().code, laptop.files()) == (0, SECOND)
    assert (laptop.get(name="chat@1").code, laptop.files()) == (0, FIRST)
