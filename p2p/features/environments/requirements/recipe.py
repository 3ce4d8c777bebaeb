"""The script that installs a requirements file, and the files that define its result. Blocks.

Relative paths such as ``-e .`` start at the top of the job's folder. They start in the file's folder if they exist only
there, or if the job starts there.
"""

from __future__ import annotations

import os
import shlex

from p2p.features.environments.project import Project
from p2p.features.environments.result import WARNINGS
from p2p.features.environments.uv_run import inside
from p2p.startup import import_path
from p2p.system.packages import pip_config, requirement_files
from p2p.worker.attempt.job_spec import ClaimedSpec

# The program's path differs between nodes, so it cannot be in the script, which is part of the key.
_PROGRAM = "P2P_INSTALL_REQUIREMENTS"


def variables() -> dict[str, str]:
    """What the script needs."""
    program = import_path.isolated_command(f"{__package__}.install")
    return {_PROGRAM: shlex.join(program), "P2P_WARNINGS_FILE": WARNINGS.decode()}


def script(path: str, job: ClaimedSpec, project: Project) -> tuple[str, list[bytes]]:
    """Returns the script and its files. `install.main` describes the arguments."""
    cwd = inside(job.cwd or "", "")
    lines = requirement_files.read(path, project.text, job.env)
    config = job.env.get(pip_config.FILE_VARIABLE) or pip_config.in_project(path, project.text) or ""
    config = next(filter(project.has, (inside("", config), inside(cwd, config))), config) if config else ""
    own = sorted(name for name in (*job.env, *job.secrets) if name.startswith(("PIP_", "UV_")))
    arguments = [path, requirement_files.install_folder(path, lines, cwd, project.has), config, *own]
    files = filter(project.has, sorted({path, config, *(line.file for line in lines)}))
    return f'set -- {shlex.join(arguments)}\neval "${_PROGRAM}" \'"$@"\'\n', list(map(os.fsencode, files))
