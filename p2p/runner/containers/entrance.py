"""Lets the node start another process in a running container, as a child of its init
(`p2p.features.interactive.entrance`).

Unlike the engines' own ``exec``, this works alike in all of them, and shows the engine no variable or secret.
"""

from __future__ import annotations

import os
import socket
import subprocess
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

from p2p.runner.containers.channel import entrance_address
from p2p.runner.json_lines import JsonLinesChannel
from p2p.runner.linux.processes import ENTERED, host_folder

INIT = "p2p.runner.containers.init"
REQUEST_SECONDS = 5.0


class ContainerEntrance:
    """`activated` turns the command's initial variables into those of a new process. For a confined job, each request
    starts with a descriptor, which becomes the standard input of that process."""

    def __init__(
        self,
        env: dict[str, str],
        stderr: int,
        activated: Callable[[dict[str, str]], dict[str, str]],
        *,
        is_confined: bool = False,
    ) -> None:
        self._activated, self._is_confined = activated, is_confined
        self._env, self._stderr, self._listener = env, stderr, socket.socket(socket.AF_UNIX)
        self.descriptors: list[int] = []  # readable when a request waits
        with suppress(OSError):  # the job runs anyway
            self._listener.bind(entrance_address(host_folder(env)))
            self._listener.listen()
            self.descriptors.append(self._listener.fileno())

    def admit(self, *, is_exiting: bool) -> None:
        """Serves one request. The response is the problem, or an empty string."""
        with self._listener.accept()[0] as connection, ExitStack() as held, suppress(OSError):
            connection.settimeout(REQUEST_SECONDS)
            node = JsonLinesChannel(connection)
            if not node.peer.is_trusted:
                return
            stdin = subprocess.DEVNULL
            for stdin in socket.recv_fds(connection, 1, 1)[1] if self._is_confined else ():
                held.callback(os.close, stdin)
            if (request := node.receive()) is not None:
                node.send("it is exiting" if is_exiting else self._start(request["module"], request["argument"], stdin))

    def _start(self, module: str, argument: str, stdin: int) -> str:
        """The command line is the init's own, which starts the node's Python, with another module."""
        *words, _, _ = map(os.fsdecode, Path("/proc/self/cmdline").read_bytes().split(b"\0"))
        command = [*(word.replace(INIT, module) for word in words), argument]
        try:
            child = subprocess.Popen(
                command,
                env=self._activated(self._env) | ENTERED,
                cwd="/",
                stdin=stdin,
                stdout=subprocess.DEVNULL,
                stderr=self._stderr,
                start_new_session=True,
            )
        except OSError as error:
            return str(error)
        child.returncode = 0  # the init reaps it
        return ""
