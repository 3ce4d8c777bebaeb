"""The file access of sftp and scp, which needs no program in the job's image.

The calls block, which delays only the other channels of the same ssh connection.
"""

from __future__ import annotations

import os
from typing import BinaryIO, cast

import asyncssh


class Files(asyncssh.SFTPServer):
    """Relative paths start at the working directory of this process, which is the job's."""

    def map_path(self, path: bytes) -> bytes:
        """With the scp protocol, a shell would expand the tilde."""
        return path if self.channel.get_subsystem() else os.path.expanduser(path)  # noqa: PTH111 - it is bytes

    def write(self, file_obj: object, offset: int, data: bytes) -> int:
        """The base class reports a partial write, as on a full disk, as a success."""
        file = cast(BinaryIO, file_obj)
        file.seek(offset)
        written = 0
        while written < len(data):
            written += file.write(data[written:])
        return written

    def exit(self) -> None:
        """Without an exit code, scp reports a failure."""
        self.channel.exit(0)
