"""Runs the scripts of the differential test and describes their results in a form that is the same on any cluster.

A script in ``batch/`` is submitted with ``sbatch --wait``. A script in ``login/`` runs in bash, as on a login node,
and has the cluster to itself. Each starts in an empty folder with a link to ``tools/``. Its transcript consists of the
exit code, the standard output, and the files that it leaves, except hidden ones.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from subprocess import DEVNULL, PIPE, CompletedProcess

from tests.support.nodes import NEVER

HERE = Path(__file__).parent
SCRIPTS = [*sorted(HERE.glob("batch/*.sh")), *sorted(HERE.glob("login/*.sh"))]
CONCURRENT_JOBS = 6
SECONDS = 3 * NEVER  # for one script, including its time in the queue
DIAGNOSTIC = re.compile(r"^(srun|slurmstepd[-\w]*|p2p-batch): .*\n", re.MULTILINE)  # the wording is not compared
JOB = re.compile(r"(?:(?<=\bJ)|(?<=\bslurm-))\d+")  # scripts print job numbers with the prefix J
NODE = re.compile(r"(?<![-\w])n[12]\b")

Execute = Callable[..., CompletedProcess[str]]  # with the parameters of `execute`


def recording(script: Path) -> Path:
    """The file with the script's transcript under Slurm."""
    return script.with_suffix(".txt")


def execute(words: Sequence[str], *, env: Mapping[str, str], cwd: Path) -> CompletedProcess[str]:
    """Run a program, and kill it with its children if it hangs."""
    with subprocess.Popen(
        words, cwd=cwd, env=env, stdin=DEVNULL, stdout=PIPE, stderr=PIPE, text=True, start_new_session=True
    ) as process:
        try:
            out, err = process.communicate(timeout=SECONDS)
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)
            raise
    return CompletedProcess(words, process.returncode, out, err)


def run_all(
    scripts: Sequence[Path], folder: Path, environment: Mapping[str, str], submit: Execute = execute
) -> dict[Path, Future[str]]:
    """Run the batch scripts concurrently and then the others one by one, and return their finished transcripts.

    The Slurm commands must be on the PATH of `environment`. `submit` runs the ``sbatch`` of the batch scripts.
    """
    env, transcripts = {**environment, "LC_ALL": "C"}, {}
    for kind, workers, start, command in (
        ("batch", CONCURRENT_JOBS, submit, ["sbatch", "--quiet", "--wait"]),
        ("login", 1, execute, ["bash"]),
    ):
        with ThreadPoolExecutor(workers) as pool:
            for script in (script for script in scripts if script.parent.name == kind):
                transcripts[script] = pool.submit(_run, start, [*command, str(script)], folder / script.stem, env)
    return transcripts


def _run(start: Execute, words: Sequence[str], folder: Path, env: Mapping[str, str]) -> str:
    folder.mkdir()
    (folder / "tools").symlink_to(HERE / "tools")
    result = start(words, env=env, cwd=folder)
    (folder / ".stderr").write_text(result.stderr)  # not compared, but useful after a failure
    text = f"exit code {result.returncode}\n{result.stdout}{''.join(_files(folder))}"
    text = DIAGNOSTIC.sub("", text).replace(str(folder.resolve()), "<folder>")
    text = re.sub(r"\b(default|reference)\b", "<partition>", text)
    return _by_position(NODE, "node", _by_position(JOB, "job", text))


def _files(folder: Path) -> Iterator[str]:
    for file in sorted(folder.iterdir()):
        if file.is_file() and not file.name.startswith("."):
            text = file.read_text()
            yield f"--- {file.name}\n{text}" + ("\n(no final newline)\n" if text and text[-1] != "\n" else "")


def _by_position(pattern: re.Pattern[str], noun: str, text: str) -> str:
    """Number the distinct matches in the order in which they first appear."""
    seen = list(dict.fromkeys(pattern.findall(text)))
    return pattern.sub(lambda match: f"<{noun}{seen.index(match[0]) + 1}>", text)
