"""Scanning a folder gives an accurate tree, or an error that names the offending file."""

from __future__ import annotations

import os
import socket
import stat
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from p2p.transfer.content import CHUNK_BYTES
from p2p.transfer.sending import scan as scan_module
from p2p.transfer.sending.scan import Scanned, scan
from p2p.transfer.tree import BadTree


def contents(scanned: Scanned) -> dict[str, str | int]:
    """Map each path to the file's size, the link's target, or "" for an empty folder."""
    return {
        os.fsdecode(entry.path): entry.size if entry.is_file else os.fsdecode(entry.content)
        for entry in scanned.tree.entries
    }


def test_files_folders_links_and_permissions_are_preserved(tmp_path: Path) -> None:
    (tmp_path / "empty folder").mkdir()
    (tmp_path / "run").write_text("x")
    (tmp_path / "run").chmod(0o4755)
    (tmp_path / "large").write_bytes(bytes(CHUNK_BYTES + 1))
    (tmp_path / "nothing").touch()
    os.mkfifo(tmp_path / "pipe")
    with socket.socket(socket.AF_UNIX) as listening:
        listening.bind(os.path.relpath(tmp_path / "socket"))
        scanned = scan(tmp_path)
    assert contents(scanned) == {"empty folder": "", "run": 1, "large": CHUNK_BYTES + 1, "nothing": 0}
    modes = {entry.path: stat.S_IMODE(entry.mode) for entry in scanned.tree.entries}
    assert modes[b"run"] == 0o755
    assert sorted(scanned.skipped) == [
        "'pipe' is neither a file nor a folder",
        "'socket' is neither a file nor a folder",
    ]


def test_ten_thousand_files_in_one_folder_are_read(tmp_path: Path) -> None:
    for number in range(10_000):
        os.close(os.open(tmp_path / f"{number} é\n", os.O_CREAT | os.O_WRONLY))
    assert scan(tmp_path).tree.files == 10_000


@pytest.mark.parametrize(
    ("target", "kept"),
    [
        ("code", "code"),
        ("../top", "../top"),
        ("no/such", "no/such"),
        ("{top}/sub/code", "code"),
        ("{top}/other/", "../other"),
        ("{top}", ".."),
        ("{linked}/top", "../top"),
        ("../../folder/other", "../other"),
    ],
)
def test_links_inside_the_folder_become_relative(tmp_path: Path, target: str, kept: str) -> None:
    top, linked = tmp_path / "folder", tmp_path / "linked"
    (top / "sub").mkdir(parents=True)
    linked.symlink_to(top)
    (top / "sub/link").symlink_to(target.format(top=top, linked=linked))
    assert contents(scan(linked if "linked" in target else top)) == {"sub/link": kept}


@pytest.mark.parametrize("target", ["/etc/passwd", "../../outside", "{top}/../outside", "{top}2/x", "a/../../../x"])
def test_link_that_leads_out_is_rejected_by_name(tmp_path: Path, target: str) -> None:
    top = tmp_path / "folder"
    (top / "sub").mkdir(parents=True)
    (top / "sub/link").symlink_to(target.format(top=top))
    with pytest.raises(BadTree, match=r"'sub/link' is a link to .* which leads out of the folder"):
        scan(top)
    assert "sub/link" in scan(top, lenient=True).skipped[0]


def test_all_unsendable_files_are_reported_in_one_error(tmp_path: Path) -> None:
    for number in range(5):
        (tmp_path / f"out{number}").symlink_to("/mnt/data")
    with pytest.raises(BadTree, match=r"'out\d' .*; 'out\d' .*; 'out\d' .*; and 2 more$"):
        scan(tmp_path)


@pytest.mark.parametrize("size", [10, CHUNK_BYTES + 10], ids=["small", "large"])
@pytest.mark.parametrize("times", [1, 100], ids=["once", "always"])
def test_file_that_changes_during_the_scan_is_reread_or_rejected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, size: int, times: int
) -> None:
    file = tmp_path / "log"
    file.write_bytes(bytes(size))
    hash_it = scan_module._hash
    grown: list[int] = []

    def growing(handle: int, expected: int) -> tuple[int, bytes]:
        found = hash_it(handle, expected)
        if len(grown) < times:
            grown.append(1)
            with file.open("ab") as more:
                more.write(b"x")
        return found

    monkeypatch.setattr(scan_module, "_hash", growing)
    if times == 1:
        assert contents(scan(tmp_path)) == {"log": size + 1}
    else:
        with pytest.raises(BadTree, match="'log' is being written; try again when it is done"):
            scan(tmp_path)


def test_unreadable_files_are_rejected_by_name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "folder").mkdir()
    (tmp_path / "file").touch()
    (tmp_path / "fine").touch()

    def refusing(call: Callable[..., Any]) -> Callable[..., Any]:
        def refuse(path: bytes, *more: int) -> Any:
            if os.fsdecode(path).endswith(("/folder", "/file")):
                raise PermissionError(13, "Permission denied")
            return call(path, *more)

        return refuse

    monkeypatch.setattr(os, "open", refusing(os.open))  # the tests may run as root
    monkeypatch.setattr(os, "scandir", refusing(os.scandir))
    with pytest.raises(BadTree) as refused:
        scan(tmp_path)
    assert sorted(str(refused.value).split("; ")) == [
        "'file' cannot be read: Permission denied", "'folder' cannot be read: Permission denied",
    ]  # fmt: skip
    scanned = scan(tmp_path, lenient=True)
    assert (contents(scanned), len(scanned.skipped)) == ({"fine": 0}, 2)


def test_files_deleted_before_the_scan_are_skipped(tmp_path: Path) -> None:
    (tmp_path / "was a folder").touch()
    (tmp_path / "there").touch()
    assert contents(scan(tmp_path, [b"gone", b"was a folder/x", b"there"])) == {"there": 0}


def test_single_file_may_be_a_link_but_not_a_pipe(tmp_path: Path) -> None:
    (tmp_path / "step-100.pt").write_text("weights")
    (tmp_path / "latest.pt").symlink_to("step-100.pt")
    scanned = scan(tmp_path / "latest.pt")
    assert scanned.tree.is_single_file
    assert list(scanned.files.values()) == [tmp_path / "step-100.pt"]
    os.mkfifo(tmp_path / "pipe")
    with pytest.raises(BadTree, match="pipe' is neither a file nor a folder"):
        scan(tmp_path / "pipe")


def test_placeholder_of_a_deleted_file_on_nfs_is_left_out(tmp_path: Path) -> None:
    (tmp_path / "logs").mkdir()
    (tmp_path / "logs/.nfs00000000012a4f3c00000007").touch()
    assert contents(scan(tmp_path)) == {"logs": ""}
