"""Appending a host key to known_hosts."""

from __future__ import annotations

from pathlib import Path

import pytest

from p2p.deploy.ssh.remote import _append


@pytest.mark.parametrize(
    ("before", "after"),
    [(None, "new\n"), ("", "new\n"), ("old\n", "old\nnew\n"), ("without an end", "without an end\nnew\n")],
)
def test_host_key_is_appended_on_its_own_line(tmp_path: Path, before: str | None, after: str) -> None:
    path = tmp_path / "ssh/known_hosts"
    if before is not None:
        path.parent.mkdir()
        path.write_text(before)
    _append(path, "new\n")
    assert path.read_text() == after
