"""The unconfined end of a confined process: the socket to its `door`."""

from __future__ import annotations

import json
import os
import shlex
import socket
import struct
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import BinaryIO

from p2p.runner.address import CONNECTED
from p2p.runner.confinement import door, kernel, launcher
from p2p.runner.confinement.policy import ConfinementPolicy
from p2p.runner.linux.processes import ENTERED

_CLOSE_ON_EXEC = 1


class DoorLink:
    def __init__(self, policy: ConfinementPolicy) -> None:
        self.policy = policy
        self._socket: socket.socket | None = None

    def open(self) -> socket.socket:
        """Returns the other end, which the caller gives to the process and then closes. Raises OSError."""
        self._socket, theirs = socket.socketpair()
        return theirs

    def close(self) -> None:
        if self._socket is not None:
            with self._socket, suppress(OSError):
                self._socket.shutdown(socket.SHUT_RDWR)

    def enter(self, argv: Sequence[str], env: Mapping[str, str], log: str) -> str:
        """Has the door start a Python program, and does not wait for that. Returns the problem, if there is one.

        The last argument names an abstract socket, which the job cannot reach. The program gets `CONNECTED` in its
        place, and a connection as its standard input."""
        assert self._socket is not None, "the process has started"
        if self.policy.get("is_in_command"):
            env = launcher.undisguised(env)
        line = shlex.join([argv[0], "-I", "-S", "-c", f"exec({door.STARTER!r})"])
        try:
            with (
                socket.socket(socket.AF_UNIX) as stdin,
                _file_with([[*argv[:-1], CONNECTED], {**env, **ENTERED}, log]) as order,
            ):
                stdin.setblocking(False)
                stdin.connect(f"\0{argv[-1]}")
                stdin.setblocking(True)
                handles = (socket.SOL_SOCKET, socket.SCM_RIGHTS, struct.pack("ii", stdin.fileno(), order.fileno()))
                self._socket.send(os.fsencode(f"{line}\n"), socket.MSG_DONTWAIT)
                self._socket.sendmsg([b"\n"], [handles], socket.MSG_DONTWAIT)
        except BrokenPipeError:
            return f"the process through which a confined job is entered ({door.NAME}) was killed"
        except (OSError, ValueError) as error:
            return str(error)
        return ""


@contextmanager
def _file_with(value: object) -> Iterator[BinaryIO]:
    with os.fdopen(kernel.call("memfd_create", b"order", _CLOSE_ON_EXEC), "wb") as file:
        file.write(json.dumps(value).encode())
        file.flush()
        yield file
