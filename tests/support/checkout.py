"""A checkout of its own for whoever follows a page from its first line: `scripts/` work there, and what they start ends
with the test.

Three things are not the reader's: the environment is the one that runs the tests (`scripts/setup` has nothing to do),
its Python has started already (`tests.runbook.interpreter`), and the ports are free ones, for 8770 may be taken here.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.runbook import interpreter
from tests.support.nodes import ROOT, free_port, wait_until

PORTS = ("8770", "9101", "9102", "9103")
TREE = ("p2p", "coordination", "config", "tests", "app.py", "pyproject.toml")


@contextmanager
def checkout(folder: Path) -> Iterator[Path]:
    """The tree as links, so that its data and logs are its own."""
    for name in TREE:
        (folder / name).symlink_to(ROOT / name)
    shutil.copytree(ROOT / "examples", folder / "examples")  # the demo keeps its data beside itself
    (folder / "scripts").mkdir()
    for script in (ROOT / "scripts").iterdir():
        if script.name != "setup":
            (folder / "scripts" / script.name).symlink_to(script)
    (folder / "scripts/setup").write_text("#!/bin/sh\n")
    (folder / "scripts/setup").chmod(0o755)
    (folder / ".venv/bin").mkdir(parents=True)
    interpreter.install(folder / ".venv/bin")
    (folder / ".venv/bin/activate").write_text(f'PATH="{folder}/.venv/bin:$PATH"\n')
    try:
        yield folder
    finally:
        wait_until(lambda: not end(folder))


def end(home: Path) -> list[int]:
    """Kills every process that works in the checkout or in its nodes' job folders; answers which there were."""
    found = []
    links = (Path(folder, "jobs") for folder, _, _ in os.walk(home / "data"))
    folders = (f"{home}/", *(f"{link.readlink().parent}/" for link in links if link.is_symlink()))
    for process in Path("/proc").glob("[0-9]*"):
        try:
            here = str((process / "cwd").readlink())
        except OSError:
            continue  # it has gone, or is somebody else's
        if f"{here}/".startswith(folders):
            found.append(int(process.name))
            os.kill(found[-1], signal.SIGKILL)
    return found


def on_free_ports(script: str) -> tuple[str, str]:
    """The script with other ports, and the URL of the node that would be at 8770."""
    free = {port: str(free_port()) for port in PORTS}
    for port, other in free.items():
        script = re.sub(rf"\b{port}\b", other, script)
    main = free["8770"]
    script = re.sub(r"(scripts/start --no-populate)(?= *(?:#|$))", rf"\1 --port {main}", script, flags=re.MULTILINE)
    return script, f"http://127.0.0.1:{main}"
