"""Files that people write by hand are read as meant, or give a message that names the line. Oversized ones are
rejected without being read."""

from __future__ import annotations

import io
import os
import tracemalloc
from pathlib import Path
from unittest.mock import Mock

import pytest

from config import documents
from p2p.client.folder import send_folder
from p2p.transfer.sending.choose import choose
from p2p.transfer.sending.sender import Sender
from tests.support.cli import DONE, USAGE
from tests.support.inside import p2pctl
from tests.unit.p2p.features.slurm.test_commands import Queue, queue  # noqa: F401 - a fixture

# ruff: noqa: F811 - `queue` is a fixture


@pytest.mark.parametrize(
    ("words", "limit"),
    [
        (("sbatch", "big"), "256 KiB"),
        (("submit", "--file", "big"), "256 MiB"),
        (("--token-file", "big", "status"), "16 MiB"),
        (("submit", "--working-dir", ".", "--", "true"), "16 MiB"),
    ],
    ids=["sbatch", "jobs file", "token file", "ignore file"],
)
def test_oversized_file_is_rejected_without_being_read(tmp_path: Path, words: tuple[str, ...], limit: str) -> None:
    for name in ("big", ".p2pignore"):
        (tmp_path / name).touch(0o600)
        os.truncate(tmp_path / name, 300 << 20)
    tracemalloc.start()
    try:
        said = p2pctl(*words, cwd=tmp_path)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert (said.code, f"at most {limit}" in said.err) == (USAGE, True), said.err
    assert peak < 100 << 20


def test_stream_is_read_only_up_to_the_limit() -> None:
    stream = io.BytesIO(bytes(5_000))
    with pytest.raises(documents.Unreadable, match="at most 1 KiB"):
        documents.read_stream(stream, 1_024)
    assert stream.tell() == 1_025
    assert documents.read_stream(io.BytesIO(b"x" * 1_024), 1_024) == b"x" * 1_024


def test_sbatch_rejects_oversized_standard_input_before_it_decodes_it() -> None:
    said = p2pctl("sbatch", stdin="\0" * 300_000)
    assert (said.code, "stdin: is too large" in said.err) == (USAGE, True)


@pytest.mark.parametrize("first", ["\r", "\n"])
def test_script_with_cr_line_ends_is_read_line_by_line(queue: Queue, tmp_path: Path, first: str) -> None:
    (tmp_path / "a.sh").write_bytes(f"#!/bin/sh{first}# fit\r#SBATCH -c 3\recho a\recho b\r".encode())
    assert p2pctl("sbatch", "a.sh", cwd=tmp_path).code == DONE
    [(_, body)] = queue.posted
    assert body["requires"] == {"cpus": 3}
    assert body["slurm"]["script"].endswith("\necho a\necho b\n")


def test_cr_inside_a_command_is_kept(queue: Queue) -> None:
    assert p2pctl("sbatch", stdin="#!/bin/sh\nprintf 'a\rb'\n").code == DONE
    assert queue.posted[0][1]["slurm"]["script"].endswith("printf 'a\rb'\n")


@pytest.mark.parametrize(
    ("row", "code", "words"),
    [
        (b"\t#SBATCH -c 3", DONE, "a.sh:2: ignored, as by Slurm"),
        (b"#sbatch -c 3", DONE, "a.sh:2: ignored, as by Slurm"),
        (b"#PBS -l ncpus=3", DONE, "a.sh:2: #PBS and #BSUB lines are ignored"),
        (b"# gr\xfcn", DONE, "a.sh:2: a comment is not UTF-8"),
        (b"echo gr\xfcn", USAGE, "a.sh:2: is not UTF-8"),
        (b"#SBATCH -J gr\xfcn", USAGE, "a.sh:2: is not UTF-8"),
        (b"# SBATCH -c 3", DONE, ""),
    ],
)
def test_script_line_that_is_not_used_as_written_is_named(
    queue: Queue, tmp_path: Path, row: bytes, code: int, words: str
) -> None:
    (tmp_path / "a.sh").write_bytes(b"#!/bin/sh\n" + row + b"\ntrue\n")
    said = p2pctl("sbatch", "a.sh", cwd=tmp_path)
    assert said.code == code
    assert words in said.err if words else not said.err


def chosen_with(folder: Path, name: str, text: str) -> tuple[set[str], list[str]]:
    """Return the excluded files and the notes."""
    names = {"key", "take #1", "data/raw", "sub/key"}
    for path in names:
        (folder / path).parent.mkdir(exist_ok=True)
        (folder / path).touch()
    (folder / name).write_bytes(text.encode())
    chosen = choose(folder)
    return names - {os.fsdecode(path) for path in chosen.sizes}, chosen.notes


@pytest.mark.parametrize(
    ("text", "left_out"),
    [
        ("# private\rkey\rdata/\r!sub/key\r", {"key", "data/raw"}),
        ("./key\n", {"key"}),
        ("key\n!./sub/key\n", {"key"}),
        ("./data/\n", {"data/raw"}),
        ("key  # private\n", {"key", "sub/key"}),
        ("key\t#private\n", {"key", "sub/key"}),
        ("  key\t\n  # a comment\n", {"key", "sub/key"}),
        ("take \\#1\n", {"take #1"}),
    ],
)
def test_p2pignore_is_read_as_meant(tmp_path: Path, text: str, left_out: set[str]) -> None:
    assert chosen_with(tmp_path, ".p2pignore", text) == (left_out, [])


@pytest.mark.parametrize(
    ("name", "row", "left_out"),
    [
        (".p2pignore", "key #private", {"key", "sub/key"}),
        (".p2pignore", "take #1", {"take #1"}),
        (".p2pignore", "data\\raw", set()),
        (".p2pignore", '"key"', set()),
        (".p2pignore", "../key", set()),
        (".p2pignore", "~/key", set()),
        (".gitignore", "./key", set()),
        (".gitignore", "key  # private", set()),
        (".gitignore", "key\rdata", set()),
    ],
)
def test_doubtful_ignore_line_gives_a_warning(tmp_path: Path, name: str, row: str, left_out: set[str]) -> None:
    found, (note,) = chosen_with(tmp_path, name, f"# first\n{row}\n")
    assert found == left_out
    assert note.startswith(f"{name}:2: ")


def test_python_client_warns_of_a_doubtful_ignore_line(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Sender, "send_working_dir", lambda *_: {})
    (tmp_path / ".p2pignore").write_text("../key\n")
    with pytest.warns(UserWarning, match=r"\.p2pignore:1: "):
        send_folder(Mock(), tmp_path)
