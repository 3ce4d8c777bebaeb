"""A provider that consists of three scripts. Their text is stored with the pool, so that any leader can run them."""

from __future__ import annotations

import asyncio
import shutil
import tempfile
from pathlib import Path
from typing import Annotated

from pydantic import Field

from coordination.jobs.field_types import Argument, Seconds, StrictModel
from coordination.pools.records import Listed
from p2p.features.pools.providers.base import Provider, ProviderError
from p2p.system import temporary

MAX_SCRIPT_CHARS = 64 << 10
Script = Annotated[Argument, Field(min_length=1, max_length=MAX_SCRIPT_CHARS)]


class CommandProvider(Provider):
    class Options(StrictModel):
        """The options of the provider ``command``. ``--up``, ``--down`` and ``--list`` read the scripts from files.

        A script without a ``#!`` line runs with ``/bin/sh``. The names of the pool's machines start with
        ``$P2P_POOL-$P2P_POOL_LABEL-``. ``down`` is also called after ``up`` has failed.
        """

        up: Script = Field(description="script that starts the machine named `$1`, and has it run `$P2P_JOIN_COMMAND`")
        down: Script = Field(description="script that deletes the machine named `$1`")
        list: Script = Field(description="script that prints the name of each machine")
        grace_seconds: Seconds = Field(
            120, ge=1, le=86_400, description="time for a node to leave before its wall time"
        )

    async def up(self, name: str, join_command: str) -> None:
        await self._script("up", name, P2P_JOIN_COMMAND=join_command)

    async def down(self, name: str) -> None:
        await self._script("down", name)

    async def list(self) -> dict[str, Listed]:
        """Names may be separated by any white space, and quoted as ``jq`` does without ``-r``."""
        return {word.strip("\"',"): Listed() for word in (await self._script("list")).split()}

    async def _script(self, which: str, *arguments: str, **env: str) -> str:
        text = self.pool.options[which]
        try:
            path = await asyncio.to_thread(_write, which, text)
        except OSError as error:
            raise ProviderError(f"cannot write the {which} script to a temporary file: {error.strerror}") from None
        env |= {"P2P_POOL": self.pool.name, "P2P_POOL_LABEL": self.label}
        try:
            return await self.run([*_interpreter(text), str(path), *arguments], env=env, what=f"the {which} script")
        finally:
            await asyncio.to_thread(shutil.rmtree, path.parent, ignore_errors=True)


def _write(name: str, text: str) -> Path:
    path = Path(tempfile.mkdtemp(prefix="p2p-pool-", dir=temporary.folder())) / name
    path.write_text(text, encoding="utf-8")
    return path


def _interpreter(text: str) -> list[str]:
    """Reads the ``#!`` line as the kernel does. The file is not executed, because /tmp may forbid that."""
    first = text.partition("\n")[0]
    return (first[2:].strip().split(maxsplit=1) if first.startswith("#!") else None) or ["/bin/sh"]
