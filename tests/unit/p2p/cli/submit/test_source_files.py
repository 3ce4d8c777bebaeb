"""Which job files an upload leaves out because of their credentials."""

import pytest

from p2p.cli.submit import source_files


@pytest.mark.parametrize(
    ("text", "is_left_out"),
    [
        ("env: {WANDB_API_KEY: 0f3a9c1e5b7d24680f3a9c1e5b7d2468}", True),
        ("command: train --db postgres://ann:made-up-password@db/runs", True),
        ("secret: WANDB_API_KEY\nenv: {MODE: fast}", False),
        ("env: [not closed", False),
    ],
)
def test_project_file_is_searched_although_the_command_has_not_read_it(tmp_path, text, is_left_out):
    (file := tmp_path / "p2p.yaml").write_text(text)
    assert source_files.with_credentials(tmp_path) == ([file] if is_left_out else [])
