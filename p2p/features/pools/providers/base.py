"""The interface of a provider, and how providers run programs."""

from __future__ import annotations

import asyncio
import os
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from tempfile import TemporaryFile
from typing import IO, ClassVar

from coordination.errors import InvalidInput
from coordination.jobs.field_types import StrictModel
from coordination.pools.records import Listed, MachinePool
from p2p.system.tasks import kill_group

MAX_OUTPUT_BYTES = 16 << 20
MAX_MESSAGE_CHARS = 1_000
_NOT_INHERITED = frozenset({"RINGRIFT_CLUSTER_AUTH_TOKEN"})


class ProviderError(Exception):
    """A call failed, and may still have had an effect. The message is for users."""


class Provider(ABC):
    """Starts, lists and deletes the machines of one pool. Any voter may have to, so it keeps no state.

    The caller limits the duration of each call by cancelling it, and masks secrets in error messages.
    """

    Options: ClassVar[type[StrictModel]]  # validates `MachinePool.options`
    WHERE: ClassVar[tuple[str, ...]] = ()  # the options that decide which machines are listed

    def __init__(self, pool: MachinePool, label: str, secrets: Mapping[str, str]) -> None:
        """`label` identifies the cluster. `secrets` are the values of the pool's secrets, by variable."""
        self.pool, self.label, self.secrets = pool, label, secrets

    @classmethod
    def check(cls, pool: MachinePool) -> None:
        """Raises InvalidInput if this provider cannot serve a pool whose options are valid."""
        if pool.wall_seconds is not None and pool.wall_seconds <= (grace := cls.notice_seconds(pool)):
            raise InvalidInput("wall_seconds", f"must be longer than the option grace_seconds, which is {grace:g} s")

    @classmethod
    def notice_seconds(cls, pool: MachinePool) -> float:
        """How long before the end of its wall time a node starts to leave."""
        options = cls.Options.model_validate(pool.options, strict=False)
        return float(getattr(options, "grace_seconds", 0))

    @abstractmethod
    async def up(self, name: str, join_command: str) -> None:
        """Requests a machine that runs `join_command`, which is a secret. It is called at most once for a name."""

    @abstractmethod
    async def down(self, name: str) -> None:
        """Deletes a machine. It is repeated while the machine is listed."""

    @abstractmethod
    async def list(self) -> dict[str, Listed]:
        """All machines of this pool and label, by name. Raises ProviderError unless the list is complete."""

    async def explain(self, name: str) -> str:
        """The last output of a machine that did not join, if the provider has any."""
        return ""

    async def run(
        self, argv: Sequence[str], *, stdin: str = "", env: Mapping[str, str] | None = None, what: str = ""
    ) -> str:
        """Runs a program with the pool's secrets and returns its output. Raises ProviderError, which names `what`."""
        what = what or argv[0]
        try:
            code, out, err = await _run(argv, stdin, {**self.secrets, **(env or {})})
        except (OSError, ValueError) as error:
            raise ProviderError(f"cannot run {what}: {getattr(error, 'strerror', None) or error}") from None
        if code:
            ended = f"exited with code {code}" if code > 0 else f"was killed by signal {-code}"
            raise ProviderError(f"{what} {ended}: {err.strip() or out.strip() or 'no output'}")
        return out


def explanation(status: str, output: str) -> str:
    """A result for `Provider.explain`: the machine's status, and as much of the end of its output as fits."""
    room = max(MAX_MESSAGE_CHARS - len(status) - 2, MAX_MESSAGE_CHARS // 2)
    return ": ".join(filter(None, [status, output[-room:]]))


@asynccontextmanager
async def secret_file(what: str, text: str) -> AsyncIterator[str]:
    """Yields a path to the text. The file has no name, so a leader that is killed leaves no credentials behind."""
    try:
        with TemporaryFile() as file:
            await asyncio.to_thread(os.pwrite, file.fileno(), text.encode(), 0)
            yield f"/proc/{os.getpid()}/fd/{file.fileno()}"
    except OSError as error:
        raise ProviderError(f"cannot write the {what} to a temporary file: {error.strerror}") from None


async def _run(argv: Sequence[str], stdin: str, env: Mapping[str, str]) -> tuple[int, str, str]:
    """The streams are files, because a process that the program leaves running would keep a pipe open."""
    inherited = {name: value for name, value in os.environ.items() if name not in _NOT_INHERITED}
    with TemporaryFile() as source, TemporaryFile() as out, TemporaryFile() as err:
        await asyncio.to_thread(os.pwrite, source.fileno(), stdin.encode(), 0)
        process = await asyncio.create_subprocess_exec(
            *argv, stdin=source, stdout=out, stderr=err, env={**inherited, **env}, start_new_session=True
        )
        try:
            code = await process.wait()
        finally:
            await kill_group(process)
        return code, await asyncio.to_thread(_read, out), await asyncio.to_thread(_read, err)


def _read(file: IO[bytes]) -> str:
    size = os.fstat(file.fileno()).st_size
    if size > MAX_OUTPUT_BYTES:
        raise ValueError(f"it printed more than {MAX_OUTPUT_BYTES >> 20} MiB")
    return os.pread(file.fileno(), size, 0).decode("utf-8-sig", "replace")
