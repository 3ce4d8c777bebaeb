"""Each script gives the same transcript on two of our nodes as it did under Slurm."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from concurrent.futures import Future
from functools import partial
from pathlib import Path

import pytest
import yaml

from tests.slurm.reference import CPUS, GPUS, MEMORY_MB, NODES
from tests.slurm.transcripts import SCRIPTS, SECONDS, recording, run_all
from tests.support import forked, forked_shell
from tests.support.cli import DONE, environment
from tests.support.inside import p2pctl
from tests.support.nodes import ClusterProcesses, NodeProcess, wait_until

# A script takes about a second of CPU time. These cover each topic, and the campaign runs the other variants.
DEFAULT = {
    "array_variables", "exit_code_is_highest", "gpus_per_task", "output_file_patterns", "signal_from_scancel_to_tasks",
    "stdin_goes_to_all_tasks", "steps_queue_for_gpus", "tasks_cyclic", "variables_of_tasks",
    "dependencies", "requeue", "sacct_states", "scontrol_show_job", "sinfo_formats", "squeue_formats", "submit_export",
}  # fmt: skip


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    """The first of two nodes that have the names and resources of the reference cluster's."""
    folder = tmp_path_factory.mktemp("nodes")
    with ClusterProcesses(folder, 0, flags=["--no-populate"]) as cluster:
        for name in NODES:
            file = folder / f"{name}.yaml"
            gpus = [{"model": "A100", "memory_mb": 80_000, "uuid": f"GPU-{name}-{index}"} for index in range(GPUS)]
            file.write_text(yaml.safe_dump({"cpus": CPUS, "memory_mb": MEMORY_MB, "gpus": gpus}))
            peers = ["--no-voter", "--peers", cluster.peers()] if cluster.all else []
            cluster.make(name, "--resources", str(file), *peers).start()
        first = cluster[NODES[0]]
        wait_until(lambda: p2pctl("sinfo", "-h", "-o", "%D %T", via=first).out == f"{len(NODES)} idle\n")
        yield first


@pytest.fixture(scope="module")
def transcripts(
    selected: list[Path], node: NodeProcess, tmp_path_factory: pytest.TempPathFactory
) -> dict[Path, Future[str]]:
    programs = tmp_path_factory.mktemp("bin")
    python = forked_shell.programs() / "python"
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "executable", str(python))  # the installed programs start it
        assert p2pctl("slurm", "install", programs, via=node).code == DONE
    variables = environment(node, PATH=f"{programs}:{os.environ['PATH']}")
    submit = partial(forked.run, stdin=None, seconds=SECONDS)  # saves the interpreter's startup
    return run_all(selected, tmp_path_factory.mktemp("scripts"), variables, submit)


def case(script: Path) -> object:
    marks = [] if script.stem in DEFAULT else [pytest.mark.campaign("libraries")]
    return pytest.param(script, id=script.stem, marks=marks)


@pytest.mark.parametrize("script", [case(script) for script in SCRIPTS])
def test_script_gives_same_result_as_under_slurm(script: Path, transcripts: dict[Path, Future[str]]) -> None:
    assert transcripts[script].result() == recording(script).read_text()
