"""The recorded transcripts are what real Slurm produces. With ``P2P_RECORD=1``, the test rewrites them."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from concurrent.futures import Future
from pathlib import Path

import pytest

from tests.slurm import reference
from tests.slurm.transcripts import SCRIPTS, recording, run_all

pytestmark = pytest.mark.campaign("slurm")


def has_lost_output(folder: Path) -> bool:
    """On a busy machine, Slurm's srun can lose its connection to a step. Such a run is no reference."""
    return any(b"step_launch_notify_io_failure" in file.read_bytes() for file in folder.iterdir() if file.is_file())


@pytest.fixture(scope="module")
def transcripts(selected: list[Path], tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[Path, Future[str]]]:
    # The paths of the daemons' sockets must be shorter than pytest's folders allow.
    with tempfile.TemporaryDirectory(prefix="slurm") as folder, reference.real_slurm(Path(folder)) as environment:
        found = run_all(selected, first := tmp_path_factory.mktemp("scripts"), environment)
        broken = [script for script in selected if has_lost_output(first / script.stem)]
        yield found | run_all(broken, tmp_path_factory.mktemp("again"), environment)


@pytest.mark.parametrize("script", SCRIPTS, ids=lambda script: script.stem)
def test_recording_matches_real_slurm(script: Path, transcripts: dict[Path, Future[str]]) -> None:
    if os.environ.get("P2P_RECORD"):
        recording(script).write_text(transcripts[script].result())
    assert transcripts[script].result() == recording(script).read_text()
