"""The warning about declared outputs that already have files."""

from __future__ import annotations

import pytest

from p2p.transfer.sending import earlier_outputs
from p2p.transfer.sending.choose import Chosen

SIZES = {"train.py": 9, "out/ckpt.pt": 9, "empty/.gitkeep": 0, "empty/README.md": 9, "sub/runs/2/ckpt.pt": 9}


@pytest.mark.parametrize(
    ("job", "output"),
    [
        ({"outputs": ["./out/"]}, "out"),
        ({"outputs": ["out/ckpt.pt"]}, "out/ckpt.pt"),
        ({"outputs": ["runs/{n}"], "cwd": "sub", "grid": {"n": "1,2"}}, "sub/runs/2"),
        ({"outputs": ["runs/{n}"], "cwd": "sub", "params": {"n": 2}}, "sub/runs/2"),
        ({"outputs": ["sub/runs/{array_index}"], "array": "1-3%2"}, "sub/runs/2"),
        ({"outputs": ["sub/runs/{n}"], "grid": {"n": "3,4"}}, None),
        ({"outputs": [".", "empty", "ou", "absent"]}, None),
    ],
)
def test_only_outputs_with_files_are_named(job, output, tmp_path):
    for path, size in SIZES.items():
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text("x" * size)
    uploaded = earlier_outputs.in_upload(Chosen({path.encode(): size for path, size in SIZES.items()}), [job])
    on_host = earlier_outputs.on_host([job | {"cwd": f"{tmp_path}/{job.get('cwd', '')}"}])
    if output is None:
        assert (uploaded, on_host) == (None, None)
    else:
        assert f"output {output} already has files (ckpt.pt)" in uploaded
        assert f"add /{output}" in uploaded
        assert f"output {tmp_path}/{output} already has files (ckpt.pt)" in on_host
