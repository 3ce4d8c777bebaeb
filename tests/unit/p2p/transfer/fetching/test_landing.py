"""Files that are fetched into a folder which may have files already."""

from __future__ import annotations

import errno
import os
import random
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgpack
import pytest

from p2p.transfer.content import CHUNK_BYTES, digest_of
from p2p.transfer.download import Unavailable
from p2p.transfer.fetching import folder_changes, landing
from p2p.transfer.fetching.landing import Landed, WantedTrees, land
from p2p.transfer.fetching.selection import PathSelection
from tests.unit.p2p.cli.cluster_files import FOLDER, FakeNode, Files, fake_node

AT = 1_700_000_000.25
TREE = {"a": b"one", "below/b": b"two", "empty": FOLDER, "link": "a"}


class Laptop:
    """Fetches each call's files, one dictionary for each rank, as a newer snapshot of the same job."""

    def __init__(self, node: FakeNode, folder: Path) -> None:
        self.node, self.out, self.cache, self._at = node, folder / "out", folder / "cache", AT

    def fetch(self, *ranks: Files, **options: Any) -> Landed:
        self._at += 10
        roots = {rank: self.node.add(files)["root"] for rank, files in enumerate(ranks)}
        self.node.sent = 0
        options = {"made_at": self._at, "owner": "job", **options}
        return land(self.node.address, WantedTrees(roots, self.out, **options))

    def files(self) -> Files:
        return {
            str(path.relative_to(self.out)): (
                str(path.readlink()) if path.is_symlink() else FOLDER if path.is_dir() else path.read_bytes()
            )
            for path in self.out.rglob("*")
            if path.is_symlink() or path.is_file() or not any(path.iterdir())
        }


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Laptop]:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    with fake_node() as node:
        yield Laptop(node, tmp_path)


@pytest.mark.parametrize("owner", ["", "job"])
def test_equal_files_are_recognized_by_their_time_or_else_by_their_content(
    laptop: Laptop, monkeypatch: pytest.MonkeyPatch, owner: str
) -> None:
    options = {"made_at": AT, "owner": owner}
    laptop.fetch(TREE, **options)
    with monkeypatch.context() as patch:
        patch.delattr(folder_changes, "hash_file")
        assert laptop.fetch(TREE, **options)[1:5] == (0, 0, False, ())
    (laptop.out / "a").write_text("one")
    assert laptop.fetch(TREE, **options).differing == ()
    (laptop.out / "a").write_text("new")
    assert laptop.fetch(TREE, **options).differing == ("a",)


def test_missing_files_are_fetched_again_unless_a_users_file_is_in_the_way(laptop: Laptop) -> None:
    laptop.fetch(TREE)
    for name in ("a", "link", "below/b"):
        (laptop.out / name).unlink()
    (laptop.out / "below").rmdir()
    (laptop.out / "below").write_text("mine")
    assert laptop.fetch(TREE).differing == ("below/b",)
    assert laptop.files() == {"a": b"one", "below": b"mine", "empty": FOLDER, "link": "a"}
    (laptop.out / "below").unlink()
    assert laptop.fetch(TREE).differing == ()
    assert laptop.files() == TREE


def test_nothing_is_written_or_deleted_through_a_link_of_the_user(laptop: Laptop, tmp_path: Path) -> None:
    laptop.fetch({"below/old": b"old"})
    (laptop.out / "below").rename(tmp_path / "elsewhere")
    (laptop.out / "below").symlink_to(tmp_path / "elsewhere")
    assert laptop.fetch(TREE, overwrite=True).differing == ("below/b",)
    assert [path.name for path in (tmp_path / "elsewhere").iterdir()] == ["old"]


def test_a_file_in_place_of_the_folder_is_an_error(laptop: Laptop) -> None:
    laptop.out.touch()
    with pytest.raises(NotADirectoryError, match="is not a folder"):
        laptop.fetch(TREE)


def test_the_deepest_possible_path_is_fetched_and_deleted(laptop: Laptop) -> None:
    laptop.fetch({"a": b"a"})
    assert laptop.fetch({"/".join("d" * 255): b"deep"}, selection=PathSelection(["d", "a"])).files == 1
    laptop.fetch({"d": b"a"})
    assert laptop.files() == {"d": b"a"}


def test_only_changed_chunks_are_downloaded(laptop: Laptop) -> None:
    large = bytes(CHUNK_BYTES)
    laptop.fetch({"same": b"same", "log": large + b"1", "step-1": b"weights"})
    landed = laptop.fetch(newer := {"same": b"same", "log": large + b"12", "renamed": b"weights"})
    assert (laptop.node.sent, landed.files, landed.deleted, laptop.files()) == (2, 2, 1, newer)


def test_an_open_file_that_grew_is_extended_and_any_other_is_replaced(laptop: Laptop) -> None:
    old = {"events.out.tfevents.1": b"", "log": b"1", "last.ckpt": b"old", "new.ckpt": b""}
    laptop.fetch(old)
    handles = {name: os.open(laptop.out / name, os.O_RDONLY) for name in old}
    laptop.fetch(new := {"events.out.tfevents.1": b"e", "log": b"12", "last.ckpt": b"newer", "new.ckpt": b"w"})
    seen = {name: os.read(handle, 9) for name, handle in handles.items()}
    for handle in handles.values():
        os.close(handle)
    assert seen == {"events.out.tfevents.1": b"e", "log": b"12", "last.ckpt": b"old", "new.ckpt": b""}
    assert laptop.files() == new


def test_a_file_is_updated_after_a_full_disk_interrupted_an_append(
    laptop: Laptop, monkeypatch: pytest.MonkeyPatch
) -> None:
    def write_half(source: int, target: int, start: int, end: int) -> None:
        os.pwrite(target, b"2", start)
        raise OSError(errno.ENOSPC, "No space left on device")

    laptop.fetch({"log": b"1"})
    with monkeypatch.context() as patch, pytest.raises(OSError, match="No space"):
        patch.setattr(landing, "copy_data", write_half)
        laptop.fetch({"log": b"123"})
    assert (laptop.fetch({"log": b"123"}).differing, laptop.files()) == ((), {"log": b"123"})


def test_a_sparse_file_grows_in_place_with_its_holes(laptop: Laptop) -> None:
    first = b"start" + bytes(2 << 20)
    laptop.fetch({"map": first})
    inode = (laptop.out / "map").stat().st_ino
    laptop.fetch({"map": (second := first + b"more" + bytes(9 << 20)), "twin": second})
    assert laptop.files() == {"map": second, "twin": second} and (laptop.out / "map").stat().st_ino == inode
    assert sum(path.stat().st_blocks * 512 for path in laptop.out.iterdir()) < 100_000


def test_a_hard_link_of_the_user_does_not_grow(laptop: Laptop, tmp_path: Path) -> None:
    laptop.fetch({"log": b"1"})
    (tmp_path / "backup").hardlink_to(laptop.out / "log")
    laptop.fetch({"log": b"12"})
    assert ((tmp_path / "backup").read_bytes(), laptop.files()) == (b"1", {"log": b"12"})


def test_files_that_the_user_changed_or_created_are_kept(laptop: Laptop) -> None:
    laptop.fetch({"edited": b"1", "old/edited": b"1", "old/fetched": b"1"})
    mine = {"edited": b"2", "old/edited": b"2", "created": b"2", "equal": b"2"}
    for name, content in mine.items():
        (laptop.out / name).write_bytes(content)
    landed = laptop.fetch({"edited": b"23", "created": b"23", "equal": b"2"})
    assert (landed.differing, laptop.files()) == (("created", "edited", "old/edited"), mine)
    laptop.fetch({})
    assert laptop.files() == mine
    laptop.fetch({"edited": b"3"}, overwrite=True)
    assert laptop.files() == {**mine, "edited": b"3"}


def test_a_file_that_the_user_changes_during_the_download_is_kept(laptop: Laptop) -> None:
    laptop.fetch({"a": b"1"})
    laptop.node.before = lambda path: path.endswith("/parts") and (laptop.out / "a").write_text("mine")
    assert (laptop.fetch({"a": b"2"}).differing, laptop.files()) == (("a",), {"a": b"mine"})


def test_the_files_of_another_job_are_kept(laptop: Laptop) -> None:
    laptop.fetch(first := {"a": b"1", "b": b"1"})
    assert (laptop.fetch({"a": b"2", "c": b"2"}, owner="other").differing, laptop.files()) == (("a",), first)


def test_list_of_release_0_6_is_read(laptop: Laptop) -> None:
    laptop.fetch({"step-1": b"1"})
    (path,) = laptop.cache.rglob("fetched/*")
    rows = msgpack.unpackb(path.read_bytes())[1]["job"]
    path.with_name(digest_of(bytes(laptop.out) + b"\0job").hex()[:32]).write_bytes(msgpack.packb([1, rows]))
    path.unlink()
    laptop.fetch({"step-2": b"2"})
    assert laptop.files() == {"step-2": b"2"}


@pytest.mark.parametrize("damage", ["deleted", "corrupt"])
def test_files_are_still_updated_after_the_list_is_lost(laptop: Laptop, damage: str) -> None:
    laptop.fetch({"log": b"1", "ckpt": b"1", "edited": b"1", "same": b"1"})
    (laptop.out / "edited").write_text("2")
    (path,) = laptop.cache.rglob("fetched/*")
    path.unlink() if damage == "deleted" else path.write_bytes(b"\x92\x01\x91\x01")
    assert laptop.fetch({"log": b"12", "ckpt": b"3", "edited": b"3", "same": b"1"}).differing == ("edited",)
    laptop.fetch({"log": b"12", "ckpt": b"3"})
    assert laptop.files() == {"log": b"12", "ckpt": b"3", "edited": b"2"}


def test_an_interrupted_download_changes_nothing_and_is_resumed(laptop: Laptop) -> None:
    laptop.fetch({"a": b"0"})
    ranks = [{"a": b"first"}, {"b": b"second"}]
    gone = laptop.node.add(ranks[1])["root"]
    laptop.node.before = lambda path: path.endswith("/parts") and laptop.node.trees.pop(gone, None)
    with pytest.raises(Unavailable):
        laptop.fetch(*ranks)
    assert (laptop.out / "a").read_bytes() == b"0"
    laptop.node.before = lambda path: None
    laptop.fetch(*ranks)
    assert (laptop.node.sent, laptop.files()) == (len(b"second"), ranks[0] | ranks[1])


@pytest.mark.parametrize(("umask", "plain", "executable"), [(0o022, 0o644, 0o755), (0o007, 0o660, 0o770)])
def test_permissions_follow_the_umask(laptop: Laptop, umask: int, plain: int, executable: int) -> None:
    before = os.umask(umask)
    try:
        laptop.fetch(files := {"a/file": b"1", "a/run.sh": b"1", "empty": FOLDER})
        laptop.fetch({**files, "later": b""})
    finally:
        os.umask(before)
    modes = {name: (laptop.out / name).stat().st_mode & 0o777 for name in (".", "a", "later", *files)}
    assert modes == dict.fromkeys((".", "a", "empty", "a/run.sh"), executable) | {"a/file": plain, "later": plain}


def test_a_private_file_stays_private_if_modes_are_kept(laptop: Laptop) -> None:
    laptop.fetch({"key": b"1"}, keeps_modes=True)
    assert (laptop.out / "key").stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize(
    ("include", "exclude", "found", "unmatched"),
    [
        (["*.csv"], [], {"m.csv", "logs/m.csv"}, []),
        (["./m.csv"], [], {"m.csv"}, []),
        (["logs"], ["*.bin"], {"logs/m.csv"}, []),
        ([], ["ckpt/", "!best.pt"], {"m.csv", "logs/m.csv", "logs/x.bin", "ckpt/best.pt"}, []),
        (["ckpt/**", "*.txt"], ["last*", "m.csv/"], {"ckpt/best.pt"}, [("include", "*.txt"), ("exclude", "m.csv/")]),
    ],
)
def test_only_selected_files_are_downloaded(
    laptop: Laptop, include: list[str], exclude: list[str], found: set[str], unmatched: list[object]
) -> None:
    files = {name: name.encode() for name in ("m.csv", "logs/m.csv", "logs/x.bin", "ckpt/best.pt", "ckpt/last.pt")}
    laptop.fetch(files, selection=(selection := PathSelection(include, exclude)))
    assert (set(laptop.files()), laptop.node.sent, selection.unmatched()) == (found, sum(map(len, found)), unmatched)


def test_fetched_files_outside_the_selection_stay_until_a_later_fetch(laptop: Laptop) -> None:
    laptop.fetch({"log": b"1", "step-1": b"w"})
    laptop.fetch(last := {"log": b"12", "step-2": b"w"}, selection=PathSelection(["log"]))
    assert laptop.files() == {"log": b"12", "step-1": b"w"}
    laptop.fetch(last)
    assert laptop.files() == last


def test_a_gang_is_merged_and_conflicts_go_to_rank_folders(laptop: Laptop) -> None:
    zero = {"equal": b"e", "ckpt/0": b"0", "log": b"0", "x": b"file", "y/z": b"0", "d": FOLDER, "rank-2/log": b"own"}
    landed = laptop.fetch(zero, {"equal": b"e", "ckpt/1": b"1", "x/y": b"1", "y": b"file", "d/e": b"1"}, {"log": b"2"})
    kept = {"rank-1/x/y": b"1", "rank-1/y": b"file", "rank-2_/log": b"2"}
    del zero["d"]
    assert laptop.files() == {**zero, "ckpt/1": b"1", "d/e": b"1", **kept}
    assert [conflict.kept_at.decode() for conflict in landed.conflicts] == list(kept)


def test_rank_folders_share_their_files_with_the_merged_folder(laptop: Laptop) -> None:
    laptop.fetch({"log": b"a"}, {"log": b"a", "part": b"1"}, rank_folders=True)
    inode = (laptop.out / "log").stat().st_ino
    shutil.rmtree(laptop.cache)
    landed = laptop.fetch({"log": b"a0"}, {"log": b"a1", "part": b"2"}, rank_folders=True)
    assert laptop.files() == {"log": b"a0", "part": b"2", "rank-0/log": b"a0", "rank-1/log": b"a1", "rank-1/part": b"2"}
    assert [(laptop.out / name).stat().st_ino for name in ("log", "rank-0/log")] == [inode, inode]
    assert (laptop.out / "part").samefile(laptop.out / "rank-1/part")
    assert (landed.files, landed.conflicts) == (3, ((b"log", 1, b"rank-1/log"),))


def _random_files(rng: random.Random) -> Files:
    files: dict[str, bytes | str | None] = {}
    for _ in range(rng.randrange(5)):
        path = "/".join(rng.choices(["a", "b", "rank-1"], k=rng.randint(1, 3)))
        if not any(f"{path}/".startswith(f"{other}/") or other.startswith(f"{path}/") for other in files):
            files[path] = rng.choice([b"", b"1", b"12", b"123", b"2", "a", "b", FOLDER])
    return files


@pytest.mark.parametrize(("ranks", "rank_folders"), [(1, False), (3, False), (2, True)])
@pytest.mark.system
def test_an_updated_folder_equals_a_newly_fetched_one(laptop: Laptop, ranks: int, rank_folders: bool) -> None:
    rng = random.Random(ranks)
    for step in range(40):
        members = [_random_files(rng) for _ in range(ranks)]
        fresh = Laptop(laptop.node, laptop.out.parent / str(step))
        fresh.fetch(*members, rank_folders=rank_folders)
        assert laptop.fetch(*members, rank_folders=rank_folders).differing == (), step
        assert laptop.files() == fresh.files(), step
        assert ranks > 1 or fresh.files() == members[0]
