"""OpenSSH's programs with the output of ``p2pctl jobs ssh-config``, started as an editor does: without any
variables."""

from __future__ import annotations

import copy
import shlex
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.support.cli import DONE, p2pctl
from tests.support.nodes import NodeProcess, wait_until
from tests.support.patience import HUNG
from tests.support.platforms.programs import needs


class Ssh:
    """For a `secured_node`. `folder` is created for the token, and the configuration is written beside it."""

    def __init__(self, node: NodeProcess, folder: Path, *, token: str | None = None) -> None:
        folder.mkdir()
        (folder / "token").touch(mode=0o600)
        (folder / "token").write_text(token or str(node.token))
        login = {"RINGRIFT_CLUSTER_AUTH_TOKEN_FILE": "token", "P2P_TLS_CA": node.settings["tls_ca"]}
        said = p2pctl("jobs", "ssh-config", via=node, cwd=folder, **login)
        assert (said.code, said.err) == (DONE, "")
        self.config = folder.parent / "ssh-config"
        self.config.write_text(said.out)
        self.env = {"PATH": "/usr/bin:/bin"}
        self._options = ["-F", str(self.config)]

    def command(self, program: str, *words: object) -> list[str]:
        options = ["-e", shlex.join([needs("ssh"), *self._options])] if program == "rsync" else self._options
        return [needs(program), *options, *map(str, words)]

    def proxy(self, host: str) -> str:
        """The ProxyCommand for a shell."""
        line = self.config.read_text().partition("ProxyCommand ")[2].partition("\n")[0]
        return line.replace("'%h'", host).replace("%%", "%")

    def run(self, program: str, *words: object, input: bytes = b"") -> subprocess.CompletedProcess[bytes]:
        command = self.command(program, *words)
        return subprocess.run(command, input=input, capture_output=True, env=self.env, cwd="/", timeout=4 * HUNG)

    def out(self, program: str, *words: object, input: bytes = b"") -> str:
        """The output of a command that must succeed."""
        done = self.run(program, *words, input=input)
        assert done.returncode == 0, done.stderr.decode()
        return done.stdout.decode()

    @contextmanager
    def start(self, program: str, *words: object, **streams: Any) -> Iterator[subprocess.Popen[bytes]]:
        streams = {"stdin": subprocess.DEVNULL} | streams
        with subprocess.Popen(self.command(program, *words), env=self.env, cwd="/", **streams) as process:
            try:
                yield process
            finally:
                process.kill()

    @contextmanager
    def shared(self, host: str) -> Iterator[Ssh]:
        """A client whose sessions all use one connection."""
        with tempfile.TemporaryDirectory() as folder:  # the path of a socket must be short
            other, control = copy.copy(self), Path(folder, "control")
            other._options = [*self._options, "-o", f"ControlPath={control}"]
            with other.start("ssh", "-M", "-N", host) as master:
                wait_until(lambda: control.exists() or master.poll() is not None)
                assert control.exists()
                yield other
