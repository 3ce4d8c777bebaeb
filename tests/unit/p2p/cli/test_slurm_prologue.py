"""The prologue of a batch script and the Slurm programs it provides, run as on a node but without one."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
from collections.abc import Mapping
from pathlib import Path

import pytest

from p2p.cli.slurm.prologue import Files, text_of
from p2p.cli.slurm.script import read

ID = "1mad7476caqw2fxtjcvj6"
SHELLS = [shell for shell in ("dash", "bash", "busybox") if shutil.which(shell)]
SIZE = {"SLURM_NNODES": "1", "SLURM_NTASKS": "1", "SLURM_JOB_NAME": "a&b"}
PAIR = {"SLURM_NNODES": "2", "SLURM_NTASKS": "4"}
SECOND = {"NODE_RANK": "1", "RANK": "1", "WORLD_SIZE": "2", "MASTER_ADDR": "10.0.0.1", "P2P_GANG_NODES": "n1,n2"}


def start(
    folder: Path,
    script: str,
    *arguments: str,
    shell: str = "sh",
    size: Mapping[str, str] = SIZE,
    files: Files | None = None,
    **environment: str,
) -> subprocess.Popen[str]:
    """Start the script as a node's runner would."""
    job = folder / "job"
    job.mkdir()
    text = text_of(
        script,
        size,
        files or Files(output=""),
        submitted_from="/home/ann/it's here",
        submitted="/home/ann/a.sh",
        in_bash=read(script).is_login_shell or read(script).loads_modules,
    )
    (job / "stdin").write_text(text)
    told = {
        "PATH": os.environ["PATH"], "HOME": str(folder), "P2P_JOB_DIR": str(job), "P2P_JOB_ID": ID, "P2P_ATTEMPT": "1",
        "P2P_NODE_ID": "n2" if environment else "n1", "P2P_OUTPUT_DIR": str(folder / "kept"),
    }  # fmt: skip
    command = [*(["busybox", "sh"] if shell == "busybox" else [shell]), "-s", "train.sh", *arguments]
    with (job / "stdin").open() as stdin:
        return subprocess.Popen(
            command, stdin=stdin, stdout=-1, stderr=-1, text=True, cwd=folder, env=told | environment
        )


@pytest.mark.parametrize("shell", SHELLS)
def test_script_keeps_its_arguments_streams_and_exit_code(tmp_path: Path, shell: str) -> None:
    script = '#!/bin/bash\necho "$#: $1|$2"; basename "$0"; cat; echo "{array_index}"; echo bad >&2; exit 7\n'
    job = start(tmp_path, script, "a b", "$HOME", shell=shell)
    assert job.communicate() == ("2: a b|$HOME\nslurm_script\n{array_index}\n", "bad\n")
    assert job.returncode == 7


def test_a_missing_interpreter_is_named(tmp_path: Path) -> None:
    job = start(tmp_path, "#! /opt/R/bin/Rscript --vanilla\n1\n")
    assert job.communicate() == ("", "train.sh needs /opt/R/bin/Rscript, which n1 does not have\n")
    assert job.returncode == 127


def test_array_index_is_not_substituted_into_a_script() -> None:
    sent = text_of("#!/usr/bin/env python\nprint(f'{array_index}')\n", SIZE, Files(output=""), submitted_from="/")
    assert "{array_index}" not in sent


def test_a_signal_reaches_the_script_itself(tmp_path: Path) -> None:
    job = start(tmp_path, "#!/bin/bash\ntrap 'echo saved; exit 3' TERM\necho up\nwhile :; do sleep 0.05; done\n")
    assert job.stdout is not None
    assert job.stdout.readline() == "up\n"
    job.send_signal(signal.SIGTERM)
    assert job.communicate()[0] == "saved\n"
    assert job.returncode == 3


def test_output_goes_to_the_log_and_to_its_files(tmp_path: Path) -> None:
    files = Files(output="logs/%x.out", error="logs/%j.err")
    size = SIZE | {"SLURM_JOB_NAME": "my $(job)"}
    job = start(tmp_path, "#!/bin/sh\necho out; echo err >&2\n", size=size, files=files)
    assert job.communicate() == ("out\n", "err\n")
    assert (tmp_path / "logs/my $(job).out").read_text() == "out\n"
    assert (tmp_path / "logs/57532399982986.err").read_text() == "err\n"


def test_second_attempt_appends_to_the_output_file(tmp_path: Path) -> None:
    (tmp_path / "log").write_text("first\n")
    script = "#!/bin/sh\necho again $SLURM_RESTART_COUNT\n"
    start(tmp_path, script, files=Files(output="log"), P2P_ATTEMPT="2").communicate()
    assert (tmp_path / "log").read_text() == "first\nagain 1\n"


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("echo $SLURM_JOB_ID $((SLURM_JOB_ID % 1000)) $SLURM_SUBMIT_DIR", "57532399982986 986 /home/ann/it's here\n"),
        ('scontrol show hostnames "$SLURM_JOB_NODELIST"', "127.0.0.1\n"),
        ("scontrol show job $SLURM_JOB_ID | awk -F= '/Command=/{print $2}'", "/home/ann/a.sh\n"),
        ("module load cuda; srun -n1 --exclusive -c 2 sh -c 'echo $SLURM_CPUS_PER_TASK'", "2\n"),
        ("srun -n 2 sh -c 'exit $SLURM_PROCID'; echo $?", "1\n"),
        ("srun --export=ALL,A=1,B='x y' -o %x%t%q.txt sh -c 'echo $A $B'; cat 'a&b0%q.txt'", "1 x y\n"),
        ("srun --multi-prog x 2>&1 || true", "srun: --multi-prog is not supported\n"),
        ("srun --container-image=x true 2>&1 || true", "srun: --container-image is not supported\n"),
        ("srun --jobid $SLURM_JOB_ID --wait=20 --kill-on-bad-exit=1 --label echo a step", "a step\n"),
        ("srun false; echo $?", "1\n"),
    ],
)
def test_slurm_programs_are_available(tmp_path: Path, line: str, said: str) -> None:
    for first in ("#!/bin/sh", "#!/bin/bash -l"):
        folder = tmp_path / str(len(first))
        folder.mkdir()
        assert start(folder, f"{first}\n{line}\n").communicate() == (said, "")


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ('scontrol show hostnames "$SLURM_JOB_NODELIST"', "10.0.0.1\nn2\n"),
        ('head=10.0.0.1; srun --nodes=1 --ntasks=1 -w "$head" hostname --ip-address', "10.0.0.1\n"),
        ("hostname", "10.0.0.1\n"),
        ("srun -N1 -n1 echo the first one only", ""),
        ("srun -w n2 -n1 echo here", "here\n"),
        ("srun -w n1 echo there", ""),
        ("srun --ntasks-per-node=1 sh -c 'echo $SLURM_PROCID of $SLURM_NTASKS, $RANK'", "1 of 2, 1\n"),
        ("srun sh -c 'echo $SLURM_PROCID $SLURM_LOCALID' | sort", "2 0\n3 1\n"),
        ("srun -n3 sh -c 'echo $SLURM_PROCID'", "2\n"),
    ],
)
def test_the_second_node_of_two_does_its_part(tmp_path: Path, line: str, said: str) -> None:
    assert start(tmp_path, f"#!/bin/bash\n{line}\n", size=PAIR, **SECOND).communicate() == (said, "")


def test_each_task_has_its_own_gpus(tmp_path: Path) -> None:
    size = SIZE | {"SLURM_NTASKS": "2", "SLURM_GPUS_PER_TASK": "2"}
    asked = "scontrol show job $SLURM_JOB_ID | awk -F: '/gres/{print $3}'"
    script = f"#!/bin/sh\n{asked}; srun sh -c 'echo $SLURM_LOCALID $CUDA_VISIBLE_DEVICES' | sort\n"
    job = start(tmp_path, script, size=size, CUDA_VISIBLE_DEVICES="a,b,c,d")
    assert job.communicate() == ("4\n0 a,b\n1 c,d\n", "")


def test_modules_are_loaded_where_a_node_has_them(tmp_path: Path) -> None:
    (tmp_path / "modules/init").mkdir(parents=True)
    (tmp_path / "modules/init/bash").write_text("module() { LOADED=$2; }\n")
    script = "#!/bin/bash\nmodule load cuda\necho $LOADED $(bash -c 'echo ${BASH_ENV:-nothing}')\n"
    assert start(tmp_path, script, MODULESHOME=str(tmp_path / "modules")).communicate() == ("cuda nothing\n", "")
