"""Accepts the node's requests for pauses, in the runner or in a container's init."""

from __future__ import annotations

import socket

from p2p.runner.linux.processes import peer_of
from p2p.runner.pauses.holder import PauseHolder


class PauseServer:
    """The process must reap with ``wait4(-1)``, and ignore the stops that this call then reports."""

    def __init__(self) -> None:
        self._holders: list[PauseHolder] = []

    def admit(self, listener: socket.socket) -> None:
        """Call it when the `listener` is readable. Does not block."""
        try:
            connection = listener.accept()[0]
        except OSError:
            return
        if not peer_of(connection).is_trusted:
            connection.close()
            return
        self._holders = [holder for holder in self._holders if not holder.is_done]
        self._holders.append(PauseHolder(connection))
        self._holders[-1].start()

    def end(self, key: tuple[str, int] | None = None) -> None:
        """Ends the pauses of an attempt, or all of them, so that a signal takes effect immediately."""
        for holder in self._holders:
            if key is None or holder.key == key:
                holder.end()
