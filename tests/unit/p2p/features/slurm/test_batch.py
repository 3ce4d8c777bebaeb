"""``p2p-batch`` and ``srun`` as real processes, without nodes. tests/slurm compares their results with Slurm's."""

from __future__ import annotations

import dataclasses
import json
import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from coordination.jobs.values import slurm
from p2p.features.slurm.in_job import lists
from p2p.startup.import_path import isolated_command
from tests.support.nodes import NEVER, wait_until
from tests.support.ports import free_port

pytestmark = pytest.mark.system


class Job:
    """The members of a job, each with the folders and variables that its node would give it."""

    def __init__(self, root: Path) -> None:
        self.root, self.members = root, []

    def start(self, script: str, nodes: int = 1, env: dict[str, str] | None = None, **fields: object) -> None:
        per_node, port = lists.counts_text([2] * nodes), free_port()
        variables = {"SLURM_TASKS_PER_NODE": per_node, "SLURM_JOB_CPUS_PER_NODE": per_node, "SLURM_JOB_NAME": "test"}
        batch = slurm.SubmittedScript(script=f"#!/bin/bash\n{script}\n", variables=variables, **fields)
        for rank in range(nodes):
            folder = self.folder(rank)
            (folder / "work").mkdir(parents=True)
            (folder / slurm.FILE).write_text(json.dumps(dataclasses.asdict(batch)))
            own = {
                "PATH": os.defpath, "PWD": str(folder / "work"), "HOME": f"/nonexistent/user{rank}",
                "P2P_JOB_ID": "j", "P2P_JOB_NUMBER": "7", "P2P_ATTEMPT": "1", "P2P_NODE_ID": f"n{rank}",
                "P2P_JOB_DIR": str(folder), "P2P_GRACE_SECONDS": "30", "INTERFACE": f"eth{rank}",
            }  # fmt: skip
            gang = {
                "MASTER_ADDR": "127.0.0.1", "MASTER_PORT": str(port), "RANK": str(rank), "NODE_RANK": str(rank),
                "WORLD_SIZE": str(nodes), "P2P_GANG_NODES": "n0,n1", "P2P_GANG_KEY": "key",
            }  # fmt: skip
            command = [*isolated_command("p2p.features.slurm.in_job.batch"), str(folder.parents[1]), "--", "test.sh"]
            with (folder / "stdout").open("ab") as log:
                variables = own | (gang if nodes > 1 else {}) | (env or {})
                self.members.append(
                    subprocess.Popen(command, cwd=folder / "work", env=variables, stdout=log, stderr=log)
                )

    def folder(self, rank: int = 0) -> Path:
        return self.root / f"data{rank}/jobs/j.1"

    def log(self) -> str:
        return (self.folder() / "stdout").read_text()

    def run(self, script: str, nodes: int = 1, code: int = 0, **more: object) -> str:
        self.start(script, nodes, **more)
        assert [member.wait(NEVER) for member in self.members] == [code] + [0] * (nodes - 1), self.log()
        return self.log()

    def kill(self, rank: int) -> None:
        """Kills all of a member's processes, as its runner does."""
        with suppress(psutil.NoSuchProcess):
            main = psutil.Process(self.members[rank].pid)
            for process in [main, *main.children(recursive=True)]:
                with suppress(psutil.NoSuchProcess):
                    process.kill()


@pytest.fixture
def job(tmp_path: Path) -> Iterator[Job]:
    made = Job(tmp_path)
    yield made
    for rank, member in enumerate(made.members):
        if member.poll() is None:
            made.kill(rank)
            member.wait()


def test_tasks_get_their_own_nodes_paths_and_the_scripts_changes(job: Job) -> None:
    script = """export DATA=$HOME/data RATE=0.1; echo "script ${RANK-none}"
    srun -l sh -c 'echo $PWD $1 $DATA $RATE $INTERFACE $RANK/$WORLD_SIZE $LOCAL_RANK' sh "$P2P_JOB_DIR/x" | sort
    srun -N1 -n1 -w n1 sh -c 'echo alone ${RANK-none}; srun --overlap -N1 -n1 -w n0 printenv SLURMD_NODENAME'"""
    tasks = [
        f"{rank}: {job.folder(rank)}/work {job.folder(rank)}/x /nonexistent/user{rank}/data 0.1 eth{rank} {rank}/2 0"
        for rank in (0, 1)
    ]
    assert job.run(script, nodes=2).splitlines() == ["script none", *tasks, "alone none", "n0"]


def test_large_streams_arrive_whole_while_another_step_is_blocked(job: Job) -> None:
    script = """mkfifo blocked; exec 7<>blocked
    srun --overlap -N1 -w n1 yes >blocked & stuck=$!
    head -c 1 <&7 >/dev/null
    head -c 5000000 /dev/urandom >in; srun --overlap -N1 -w n1 cat <in | cmp - in && echo same
    kill -9 $stuck; wait $stuck 2>/dev/null; srun -N1 -w n1 echo freed"""
    lines = job.run(script, nodes=2).splitlines()
    assert (lines[0], lines[-1]) == ("same", "freed")


def test_background_work_can_print_and_run_steps_after_the_script_has_exited(job: Job) -> None:
    work = "until grep -q zombie /proc/$$/status; do :; done; srun -n1 echo step; echo done"
    assert job.run(f"({work}) &") == "step\ndone\n"


def test_step_leaves_no_process_behind_even_in_another_session(job: Job) -> None:
    job.run("""srun sh -c 'mkfifo up; (setsid sh -c "echo \\$\\$ >up; exec sleep 1000" &); cat up >pid'""")
    pid = int((job.folder() / "work/pid").read_text())

    def is_gone() -> bool:
        with suppress(psutil.NoSuchProcess):
            return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
        return True

    wait_until(is_gone)


@pytest.mark.parametrize("name", ["../../../state.db", "../../other.1/stdout", "{root}/link/state.db"])
def test_output_cannot_be_written_into_the_data_folder(job: Job, name: str) -> None:
    (job.root / "data0").mkdir()
    (job.root / "data0/state.db").write_text("queue")
    (job.root / "link").symlink_to(job.root / "data0")
    assert "inside the node's data folder" in job.run("echo ran", code=1, output=name.format(root=job.root))
    assert (job.root / "data0/state.db").read_text() == "queue"


def test_step_output_is_guarded_and_masked_like_the_scripts(job: Job) -> None:
    script = "echo $KEY; srun -o step.out printenv KEY; srun -o ../../../state.db echo ran"
    log = job.run(script, code=1, output="job.out", env={"P2P_SECRETS": "KEY=key", "KEY": "hunter2-hunter2"})
    assert "inside the node's data folder" in log and not (job.root / "data0/state.db").exists()
    assert (job.folder() / "work/step.out").read_text() == "***\n"
    assert (job.folder() / "work/job.out").read_text().startswith("***\n")


def test_step_output_in_an_uploaded_directory_is_kept_and_readable_by_the_script(job: Job) -> None:
    script = "mkdir sub; cd sub; srun -o logs/%t.out echo precious; cat logs/0.out"
    assert job.run(script, into_outputs=True, env={"P2P_OUTPUT_DIR": str(job.folder() / "out")}) == "precious\n"
    assert (job.folder() / "out/sub/logs/0.out").read_text() == "precious\n"


def test_stopped_job_passes_on_the_last_output_of_remote_tasks(job: Job) -> None:
    task = "trap 'echo saved; exit' TERM; echo ready; while :; do sleep 1; done 2>/dev/null"
    job.start(f'srun -N1 -w n1 sh -c "{task}"; echo continued', nodes=2, output="job.out")
    wait_until(lambda: "ready" in job.log())
    job.members[1].terminate()
    assert job.members[1].wait(NEVER) == 143
    assert "continued" not in job.log(), "the script must not continue as if the task had finished"
    job.members[0].terminate()
    assert job.members[0].wait(NEVER) == -signal.SIGTERM
    assert "saved" in job.log()


@pytest.mark.parametrize("launcher", ["", "srun"])
def test_stopped_job_signals_a_program_once_and_waits_for_it_after_its_shell_has_died(job: Job, launcher: str) -> None:
    saver = "trap 'echo TERM; read line <go; echo saved; exit' TERM; echo ready; while :; do sleep 1; done 2>/dev/null"
    job.start(f"""mkfifo go; echo "{saver}" >saver; {launcher} sh -c 'sh saver; true'; true""", output="job.out")
    wait_until(lambda: "ready" in job.log())
    job.members[0].terminate()
    wait_until(lambda: "TERM" in job.log())
    (job.folder() / "work/go").write_text("\n")
    assert job.members[0].wait(NEVER) == -signal.SIGTERM
    assert job.log().count("TERM") == 1 and "saved" in (job.folder() / "work/job.out").read_text()


def test_other_nodes_do_not_fail_the_job_when_the_first_dies(job: Job) -> None:
    job.start("echo ready; exec sleep 1000", nodes=2)
    wait_until(lambda: "ready" in job.log())
    job.kill(0)
    assert job.members[1].wait(NEVER) == 0


def test_unsupported_options_of_a_step_are_rejected(job: Job) -> None:
    options = ["--multi-prog", "--task-prolog=a", "--container-name=a", "--bogus", "--ntask=2", "-n0", "--jobid=8"]
    log = job.run("\n".join(f"srun {option} echo ran || echo rejected" for option in options))
    assert log.count("srun: error: ") == log.count("\nrejected\n") == len(options) and "\nran" not in log


def test_options_that_a_step_can_do_without_are_ignored_with_a_warning(job: Job) -> None:
    options = "--pty --bcast=/tmp/a --mem_bind=local --network=a --distribution=plane=2 --gres=nic:1 --label=yes"
    log = job.run(f"SLURM_MPI_TYPE=pmix srun -n1 --quiet --prolog=none -M other {options} echo ran")
    warned = [line.split()[2].partition("=")[0] for line in log.splitlines() if line.startswith("srun: Warning: ")]
    assert sorted(warned) == sorted(["--mpi", "--clusters", *(word.partition("=")[0] for word in options.split())])
    assert log.endswith("\n0: ran\n")


def test_tasks_keep_their_default_gpus_if_the_binding_is_not_supported(job: Job) -> None:
    gpus = {"CUDA_VISIBLE_DEVICES": "GPU-a,GPU-b", "P2P_GPU_INDEXES": "0,1"}
    log = job.run("srun -ln2 --gpus-per-task=1 --gpu-bind=mask_gpu:1,2 printenv CUDA_VISIBLE_DEVICES", env=gpus)
    warning, *tasks = log.splitlines()
    assert "--gpu-bind is ignored" in warning and sorted(tasks) == ["0: GPU-a", "1: GPU-b"]


def test_exported_variables_do_not_change_the_meaning_of_gpu_indexes(job: Job) -> None:
    gpus = {"CUDA_VISIBLE_DEVICES": "2", "P2P_GPU_INDEXES": "2", "CUDA_DEVICE_ORDER": "PCI_BUS_ID"}
    script = "printenv CUDA_DEVICE_ORDER; srun -n1 --export=NONE printenv CUDA_DEVICE_ORDER"
    assert job.run(script, env=gpus, environment={"CUDA_DEVICE_ORDER": "FASTEST_FIRST"}) == "PCI_BUS_ID\n" * 2
