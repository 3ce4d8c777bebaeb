"""A site for Slurm pools: a real Slurm cluster and an ssh server as its login host."""

from __future__ import annotations

import contextlib
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from tests.slurm import reference
from tests.support.servers.sshd import Sshd, keygen


class Site:
    def __init__(self, folder: Path, environment: dict[str, str]) -> None:
        self.environment = environment
        self.key = keygen(folder / "user_key")
        self.login = Sshd(folder / "login", folder / "user_key.pub")
        self.known_hosts = folder / "known_hosts"
        self.known_hosts.write_text(self.login.known())

    def run(self, *command: str) -> str:
        return subprocess.run(command, env=self.environment, capture_output=True, text=True, check=True).stdout

    def options(self, folder: Path, *, ssh: bool = False) -> dict[str, Any]:
        """The options of a pool on this site whose files are in `folder`."""
        options: dict[str, Any] = {
            "login_setup": f"export SLURM_CONF={self.environment['SLURM_CONF']}",
            "folder": str(folder / "nodes"),
            "output_folder": str(folder / "outputs"),
        }
        ssh_option = [f"Port={self.login.port}", f"UserKnownHostsFile={self.known_hosts}"]
        return options | ({"ssh": "127.0.0.1", "ssh_option": ssh_option} if ssh else {})


@contextlib.contextmanager
def running_site() -> Iterator[Site]:
    # The paths of the daemons' sockets must be shorter than pytest's folders allow.
    with tempfile.TemporaryDirectory(prefix="slurm") as folder, reference.real_slurm(Path(folder)) as environment:
        site = Site(Path(folder), environment)
        site.login.start()
        try:
            yield site
        finally:
            site.login.stop()
