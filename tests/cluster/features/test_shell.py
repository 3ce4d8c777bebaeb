"""``p2pctl jobs shell``, ``srun --pty`` and the idle timeout, on a real node and in real terminals."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import cli, inside
from tests.support.cli import DONE, p2pctl
from tests.support.nodes import ClusterProcesses, NodeProcess, node_offering, wait_until
from tests.support.sources import documents
from tests.support.sources.documents import Page
from tests.support.terminals import OnTerminal

slow = pytest.mark.campaign("interfaces")  # waits for a timeout that must be long enough for a busy machine
GPU = {"model": "NVIDIA A100-SXM4-80GB", "memory_mb": 80_000, "uuid": "GPU-one"}


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    with node_offering(tmp_path_factory.mktemp("node"), {"cpus": 8, "memory_mb": 8_000, "gpus": [GPU]}) as started:
        yield started


@pytest.fixture
def project(tmp_path: Path) -> Path:
    (folder := tmp_path / "project").mkdir()
    (folder / "code.txt").write_text("old\n")
    (folder / "same.txt").write_text("same\n")
    return folder


def terminal(node: NodeProcess, folder: Path, *words: str) -> OnTerminal:
    return OnTerminal(cli.command(words), cwd=folder, env=cli.environment(node, PYTHONPATH=str(cli.ROOT)))


def shown(screen: OnTerminal, pattern: str) -> str:
    """Waits for the pattern, and returns its last group."""
    has_exited = lambda: screen.process.poll() is not None and screen.end() is not None  # noqa: E731
    wait_until(lambda: re.search(pattern, screen.raw) or has_exited())
    match = re.search(pattern, screen.raw)
    assert match, screen.raw
    return match[match.lastindex or 0]


def attached(screen: OnTerminal) -> str:
    """Waits for the shell's prompt, and returns the job's id."""
    id = shown(screen, r"(\S+) runs on")
    shown(screen, r"[$#] ")
    return id


def fetched(node: NodeProcess, id: str, into: Path, code: int = DONE) -> dict[str, str]:
    said = inside.p2pctl("fetch", id, into, via=node)
    assert said.code == code, said.err
    files = (file for file in into.rglob("*") if file.is_file() and not file.name.startswith(".p2p"))
    return {str(file.relative_to(into)): file.read_text() for file in files}


def test_shell_is_reattached_and_its_changed_files_are_fetched_after_an_error_exit(node, project, tmp_path):
    with terminal(node, project, "jobs", "shell", "--gpus", "1", "--working-dir", ".") as first:
        id = attached(first)
        first.press("kept=$CUDA_VISIBLE_DEVICES; echo new > code.txt; echo size-$(stty size)\r")
        shown(first, "size-30 100")
        first.press("\r~.")
        assert first.end() == DONE
        assert f"To return: p2pctl jobs shell {id}" in first.raw
    with terminal(node, project, "jobs", "shell", id) as second:
        shown(second, "size-30 100")  # from the scrollback
        second.press("mkdir sub; echo $kept > sub/gpu; echo out > $P2P_OUTPUT_DIR/out; exit 3\r")
        assert second.end() == 3
        assert f"To download: p2pctl fetch {id}" in second.raw
    assert fetched(node, id, tmp_path / "got") == {"code.txt": "new\n", "sub/gpu": "GPU-one\n", "out": "out\n"}
    assert node.job(id)["attempt"] == 1
    logs = inside.p2pctl("logs", id, via=node)
    assert "size-30" not in logs.out + logs.err


def test_idle_job_is_warned_and_stopped(node):
    id = node.submit(command=["sleep", "1000"], interactive=True, idle_seconds=1)
    record = node.wait_for(id, "failed")
    assert (record["reason"], record["attempt"]) == ("idle", 1)
    assert "it was idle for 1" in record["error"]
    assert "is idle, and stops in" in inside.p2pctl("logs", id, via=node).err


@slow
def test_input_after_the_warning_keeps_a_shell_until_the_next_warning(node, project, tmp_path):
    with terminal(node, project, "jobs", "shell", "--working-dir", ".", "--idle-timeout", "15") as screen:
        id = attached(screen)
        shown(screen, "is idle, and stops in")
        screen.clear()
        screen.press("echo work > notes\r")
        shown(screen, "is idle, and stops in")
        screen.end()  # although it is attached
    assert "because it was idle for 15" in screen.raw
    assert fetched(node, id, tmp_path / "got") == {"notes": "work\n"}


@slow
def test_cpu_work_keeps_an_interactive_job(node):
    spin = "import time\nend = time.time() + 12\nwhile time.time() < end: pass"
    id = node.submit(command=["python", "-c", spin], interactive=True, idle_seconds=6)
    assert node.wait_for(id, "completed", "failed")["state"] == "completed"


def test_shell_for_a_failed_job_has_its_code_variables_and_outputs(node, project):
    script = "mkdir -p out; echo epoch-$((P2P_ARRAY_INDEX + 1)) > out/last; exit 1"
    options = ("--working-dir", ".", "--output", "out", "--env", "RUN=r{array_index}", "--max-attempts", "1")
    array = inside.p2pctl("submit", *options, "--array", "4", "--", "sh", "-c", script, via=node, cwd=project).id
    member = f"{array}.4"
    inside.p2pctl("wait", member, via=node)
    look = "echo $RUN $P2P_ARRAY_INDEX $MORE $(cat code.txt out/last)"
    said = p2pctl("jobs", "shell", member, "--env", "MORE=x", "--", "sh", "-c", look, via=node)
    assert (said.code, said.out.split()) == (DONE, ["r4", "4", "x", "old", "epoch-5"]), said.err
    assert f"stored in earlier jobs. To download them: p2pctl fetch {member}" in said.err


def test_shell_in_a_running_job_leaves_the_job_running(node, project):
    id = inside.p2pctl("submit", "--working-dir", ".", "--", "sleep", "1000", via=node, cwd=project).id
    with terminal(node, project, "jobs", "shell", id) as screen:
        shown(screen, r"[$#] ")
        screen.press("cat same.txt | tr a-z A-Z; exit 5\r")
        assert screen.end() == 5
    assert "SAME" in screen.raw
    assert node.job(id)["state"] == "running"
    p2pctl("jobs", "shell", id, "--gpus", "1", via=node).refused(2, "--gpus", "applies to a new job")
    inside.p2pctl("cancel", id, via=node)


def test_ctrl_c_cancels_a_shell_that_is_waiting(node, project):
    with terminal(node, project, "jobs", "shell", "--gpus", "2") as screen:
        id = shown(screen, r"(\S+) is pending: .*GPU.*Ctrl-C cancels")
        screen.press("\x03")
        assert screen.end() == 130
    assert node.job(id)["state"] == "cancelled"


def test_changed_files_are_in_snapshots_and_survive_a_stop(node, project, tmp_path):
    with terminal(node, project, "jobs", "shell", "--working-dir", ".") as screen:
        id = attached(screen)
        screen.press("mkdir -p a/b; echo one > a/b/first\r")
        wait_until(lambda: (node.job(id)["snapshot"] or {"members": [{}]})["members"][0].get("outputs"))
        assert fetched(node, id, tmp_path / "running", code=1) == {"a/b/first": "one\n"}
        screen.press("echo two > code.txt; echo $((40 + 2))done\r")
        shown(screen, "42done")
        inside.p2pctl("cancel", id, via=node)
        screen.end()
        assert f"p2pctl fetch {id}" in screen.raw
    wait_until(lambda: node.job(id)["outputs"])
    assert fetched(node, id, tmp_path / "got") == {"a/b/first": "one\n", "code.txt": "two\n"}


@pytest.mark.campaign("variants")
def test_srun_pty_has_slurms_variables_and_can_start_steps(node, project):
    with terminal(node, project, "srun", "--gres=gpu:1", "-c", "2", "--time=10", "--pty", "bash") as screen:
        id = attached(screen)
        joined = p2pctl("srun", f"--jobid={id}", "--overlap", "--pty", "tty", via=node)
        assert joined.out.startswith("/dev/pts/"), joined.err
        screen.press("\r~.")
        assert screen.end() == DONE
    with terminal(node, project, "jobs", "shell", id) as screen:
        attached(screen)
        screen.press("echo in-$(basename $PWD)-$SLURM_CPUS_PER_TASK-$(srun -i none printenv SLURM_PROCID); exit 4\r")
        assert screen.end() == 4
    assert "in-project-2-0" in screen.raw
    again = p2pctl("jobs", "shell", id, "--", "printenv", "SLURM_CPUS_PER_TASK", via=node)
    assert (again.code, again.out.split()) == (DONE, ["2"]), again.err
    p2pctl("srun", "--pty", "--label", "bash", via=node).refused(2, "--label", "--pty")


def test_command_that_does_not_exist_is_reported(node):
    said = p2pctl("jobs", "shell", "--", "no-such-program", via=node)
    assert said.code == 127
    assert "cannot run 'no-such-program'" in said.err


def test_examples_of_the_guide_run_as_written(node, project):
    with Page("docs/guides/interactive.md") as page:
        shell, _, _ = page.take("bash")  # test_ssh runs the other two
        output = documents.run(shell, project, P2P_URL=node.url)
    assert "a note" in output


def test_shell_for_a_failed_uv_job_is_in_its_environment(node, project):
    (project / "pyproject.toml").write_text('[project]\nname = "p"\nversion = "1"\n[dependency-groups]\nmore = []\n')
    command = ("uv", "run", "--group", "more", "--python", "python3", "-m", "missing")
    id = inside.p2pctl("submit", "--working-dir", ".", "--max-attempts", "1", "--", *command, via=node, cwd=project).id
    inside.p2pctl("wait", id, via=node)
    said = p2pctl("jobs", "shell", id, "--", "sh", "-c", "command -v python; echo mine > notes", via=node)
    assert Path(said.out.strip()).parts[-4:] == ("work", ".venv", "bin", "python"), said.err
    assert "its command was: uv run --group more" in said.err
    first = re.search(r"(\S+) is a copy", said.err)[1]
    assert p2pctl("jobs", "shell", "--from", f"{first}:.", "--", "cat", "notes", via=node).out.strip() == "mine"


@pytest.mark.campaign("variants")
def test_srun_pty_on_two_nodes_frees_both_when_the_shell_exits(tmp_path):
    with ClusterProcesses(tmp_path, 0, flags=["--no-populate"]) as cluster:
        (first := cluster.make("n1")).start()
        cluster.make("n2", "--no-voter", "--peers", first.address).start()
        said = p2pctl("srun", "-N2", "--pty", "srun", "-i", "none", "printenv", "SLURMD_NODENAME", via=first)
        assert (said.code, sorted(said.out.split())) == (DONE, ["n1", "n2"]), said.err


@slow
def test_files_of_a_shell_are_fetched_after_its_host_is_lost(project, tmp_path):
    with ClusterProcesses(tmp_path, 0, flags=["--no-populate"]) as cluster:
        (first := cluster.make("n1")).start()
        (second := cluster.make("n2", "--no-voter", "--peers", first.address)).start()
        with terminal(
            first, project, "jobs", "shell", "--working-dir", ".", "--node", "n2", "--lost-after", "30"
        ) as screen:
            id = attached(screen)
            screen.press("echo new > code.txt\r")
            wait_until(lambda: (first.job(id)["snapshot"] or {"members": [{}]})["members"][0].get("outputs"))
            second.freeze()  # so that it cannot report the end of the shell
            second.destroy()
            first.wait_for(id, "failed")
            assert screen.end() != DONE
        assert re.search(rf"its last snapshot is .* old. To download: p2pctl fetch {id}", screen.raw), screen.raw
        assert fetched(first, id, tmp_path / "got", code=1) == {"code.txt": "new\n"}
        assert p2pctl("jobs", "shell", id, "--node", "n1", "--", "cat", "code.txt", via=first).out.strip() == "new"
