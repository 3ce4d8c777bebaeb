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
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from tests.support.nodes import NEVER

HERE = Path(__file__).parent
SCRIPTS = [*sorted(HERE.glob("batch/*.sh")), *sorted(HERE.glob("login/*.sh"))]
CONCURRENT_JOBS = 6
DIAGNOSTIC = re.compile(r"^(srun|slurmstepd[-\w]*|p2p-batch): .*\n", re.MULTILINE)  # the wording is not compared
JOB = re.compile(r"(?:(?<=\bJ)|(?<=\bslurm-))\d+")  # scripts print job numbers with the prefix J
NODE = re.compile(r"(?<![-\w])n[12]\b")


def recording(script: Path) -> Path:
    """The file with the script's transcript under Slurm."""
    return script.with_suffix(".txt")


def run_all(scripts: Sequence[Path], folder: Path, environment: Mapping[str, str]) -> dict[Path, Future[str]]:
    """Run the batch scripts concurrently and then the others one by one. Returns their finished transcripts."""
    transcripts = {}
    for kind, workers in (("batch", CONCURRENT_JOBS), ("login", 1)):
        with ThreadPoolExecutor(workers) as pool:
            for script in scripts:
                if script.parent.name == kind:
                    transcripts[script] = pool.submit(run, script, folder / script.stem, environment)
    return transcripts


def run(script: Path, folder: Path, environment: Mapping[str, str]) -> str:
    """Run a script in a new folder, with the Slurm commands on the PATH of `environment`. Returns its transcript."""
    folder.mkdir()
    (folder / "tools").symlink_to(HERE / "tools")
    command = ["sbatch", "--quiet", "--wait"] if script.parent.name == "batch" else ["bash"]
    with (folder / ".stdout").open("w") as out, (folder / ".stderr").open("w") as err:
        process = subprocess.Popen(
            [*command, str(script)],
            cwd=folder,
            env={**environment, "LC_ALL": "C"},
            stdin=subprocess.DEVNULL,
            stdout=out,
            stderr=err,
            start_new_session=True,
        )
    try:
        code = process.wait(3 * NEVER)
    except subprocess.TimeoutExpired:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()
        raise
    text = f"exit code {code}\n{(folder / '.stdout').read_text()}{''.join(_files(folder))}"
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
