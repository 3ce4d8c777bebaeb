"""What a new host's key becomes part of."""

from __future__ import annotations

from pathlib import Path

import pytest

from p2p.deploy.remote import _append


@pytest.mark.parametrize(
    ("before", "after"),
    [(None, "new\n"), ("", "new\n"), ("old\n", "old\nnew\n"), ("without an end", "without an end\nnew\n")],
)
def test_a_host_key_is_a_line_of_its_own(tmp_path: Path, before: str | None, after: str) -> None:
    path = tmp_path / "ssh/known_hosts"
    if before is not None:
        path.parent.mkdir()
        path.write_text(before)
    _append(path, "new\n")
    assert path.read_text() == after
