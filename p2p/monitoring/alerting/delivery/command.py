"""Runs a command for each notice, with its JSON on standard input and its fields in ``P2P_ALERT_*``. No shell is used.

Exit code 0 means delivered, 75 (``EX_TEMPFAIL``) requests a retry, and any other code is a permanent failure. On
timeout the whole process group is killed. The command inherits the node's stdout and stderr.
"""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import Sequence

from p2p.monitoring.alerting.delivery.notice import AlertNotice, DeliveryFailed
from p2p.system.tasks import kill_group

RETRY_EXIT_CODE = 75
_SECRETS = frozenset({"RINGRIFT_CLUSTER_AUTH_TOKEN"})  # a command that needs it can read the file


class Command:
    def __init__(self, command: Sequence[str], *, timeout_seconds: float) -> None:
        self.name = f"command {command[0]}"
        program = os.path.expanduser(command[0])  # noqa: PTH111 - a Path would drop the dot of ./program
        self._command, self._timeout_seconds = [program, *command[1:]], timeout_seconds

    async def send(self, notice: AlertNotice) -> None:
        fields = notice.as_json()
        environment = {name: value for name, value in os.environ.items() if name not in _SECRETS}
        environment |= {f"P2P_ALERT_{name.upper()}": _as_variable(value) for name, value in fields.items()}
        try:
            process = await asyncio.create_subprocess_exec(
                *self._command,
                stdin=asyncio.subprocess.PIPE,
                env=environment,
                start_new_session=True,
            )
        except (OSError, ValueError) as error:
            why = error.strerror if isinstance(error, OSError) else str(error)
            raise DeliveryFailed(f"it cannot be run: {why}", retry=False) from None
        try:
            async with asyncio.timeout(self._timeout_seconds):
                await process.communicate(json.dumps(fields).encode() + b"\n")  # the command need not read its input
        except TimeoutError:
            raise DeliveryFailed(
                f"still running after {self._timeout_seconds:g} s: killed", retry=True, maybe_delivered=True
            ) from None
        finally:
            await kill_group(process)
        if code := process.returncode:
            reason = f"exit code {code}" if code > 0 else f"killed by signal {-code}"
            raise DeliveryFailed(reason, retry=code == RETRY_EXIT_CODE, only_this=True)

    async def close(self) -> None:
        """There is nothing to close."""


def _as_variable(value: str | float) -> str:
    """Replaces NUL bytes and lone surrogates, which an environment variable cannot hold."""
    return str(value).replace("\0", "?").encode("utf-8", "replace").decode()
