"""Which of a job's files it wrote, and their order."""

from __future__ import annotations

import stat

from p2p.api.routes.files.outputs import changed_entries
from p2p.transfer.tree import Entry


def file(path: str, content: bytes = b"new", size: int = 1) -> Entry:
    return Entry(path.encode(), stat.S_IFREG | 0o644, size, content)


def test_unchanged_uploads_and_empty_folders_are_omitted_in_a_job_that_starts_in_a_subfolder() -> None:
    uploaded = [file("sub/same.py", b"old"), file("sub/edited.py", b"old"), file("copied.py", b"old")]
    changed = [file("edited.py"), file("copied.py", b"old")]
    empty = Entry(b"out", stat.S_IFDIR | 0o755, 0, b"")
    assert changed_entries([file("same.py", b"old"), empty, *changed], uploaded, "./sub") == changed


def test_best_and_latest_models_come_before_larger_files() -> None:
    names = ["best.pt", "last.pt", "checkpoint-10/model.safetensors", "checkpoint-9/model.safetensors"]
    wanted = [*map(file, names), file("checkpoint-10/optimizer.pt", size=9), file("log.csv", size=5)]
    assert changed_entries(sorted(wanted), [], ".") == wanted
