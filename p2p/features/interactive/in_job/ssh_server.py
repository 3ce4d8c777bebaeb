"""Serves one ssh connection inside a job, with no sshd and no port.

The node has authenticated the caller and the cluster's TLS has authenticated the node, so every client is accepted and
the host key is new each time. `ssh_session` runs the commands and the file transfers.
"""

from __future__ import annotations

import socket
import warnings
from contextlib import suppress
from typing import Any

from cryptography.utils import CryptographyDeprecationWarning

with warnings.catch_warnings():
    warnings.simplefilter("ignore", CryptographyDeprecationWarning)  # about old key types that asyncssh supports
    import asyncssh
    from asyncssh.constants import MSG_IGNORE

from p2p.features.interactive.in_job import entry
from p2p.features.interactive.in_job.ssh_session import SshSession

# OpenSSH's client reports that its output is closed, as in `ssh JOB yes | head`, only to servers with this prefix.
VERSION = "OpenSSH_compatible_p2p"
WINDOW_BYTES = 8 << 20  # of one session's input; enough for a gigabit with a round trip of 30 ms
PACKET_BYTES = 128 << 10
LOOPBACK = ("localhost", "127.0.0.1", "::1")


def main() -> int:
    return entry.run(serve)


async def serve(connection: socket.socket) -> None:
    with suppress(asyncssh.Error, ConnectionError):  # the client has left during the handshake
        client = await asyncssh.run_server(
            connection,
            server_factory=Server,
            server_host_keys=[asyncssh.generate_private_key("ssh-ed25519")],
            server_version=VERSION,
            gss_host=None,  # the default needs a DNS lookup
            x509_trusted_certs=None,
            agent_forwarding=True,
            line_editor=False,
        )
        await client.wait_closed()


class Server(asyncssh.SSHServer):
    """Forwarding gives a client nothing that its commands could not do."""

    def connection_made(self, conn: asyncssh.SSHServerConnection) -> None:
        self._connection = conn
        _send_no_padding_packets(conn)

    def begin_auth(self, username: str) -> bool:
        return False

    def session_requested(self) -> tuple[asyncssh.SSHServerChannel[bytes], SshSession]:
        channel = self._connection.create_server_channel(encoding=None, window=WINDOW_BYTES, max_pktsize=PACKET_BYTES)
        return channel, SshSession(channel)

    def connection_requested(self, dest_host: str, dest_port: int, orig_host: str, orig_port: int) -> bool:
        return True

    def server_requested(self, listen_host: str, listen_port: int) -> bool:
        """Like sshd by default, ``-R`` does not open the client's ports to the host's network."""
        return listen_host in LOOPBACK

    def unix_connection_requested(self, dest_path: str) -> bool:
        return True

    def unix_server_requested(self, listen_path: str) -> bool:
        return True


def _send_no_padding_packets(connection: asyncssh.SSHServerConnection) -> None:
    """asyncssh sends an empty packet before every other one, which protects only the CBC ciphers that it does not
    offer. Each would wake every process on the way to the client."""
    send = connection.send_packet

    def send_packet(pkttype: int, *args: bytes, handler: Any = None) -> None:
        if pkttype != MSG_IGNORE:
            send(pkttype, *args, handler=handler)

    connection.send_packet = send_packet  # type: ignore[method-assign]
