"""Settings files that were copied from a release's example still load."""

from __future__ import annotations

from pathlib import Path

from config.settings import load


def test_key_of_the_first_example_is_ignored(tmp_path: Path) -> None:
    (file := tmp_path / "cluster.yaml").write_text('journal: "raft:"\npriority: 7\n')
    assert load(["--config", str(file)], {}).priority == 7
