"""The prompt of ``python -m asyncio``, fed from a file: ``python repl.py FILE``.

Lines are entered one by one, as when pasting, so a block that a prompt would misread (no empty line after a loop) fails
here too. Unlike a real prompt, it exits with status 1 at the first error.
"""

from __future__ import annotations

import ast
import asyncio
import code
import inspect
import sys
import types
from pathlib import Path
from typing import Any


class Prompt(code.InteractiveConsole):
    def __init__(self) -> None:
        super().__init__({"__name__": "__main__", "asyncio": asyncio})
        self.compile.compiler.flags |= ast.PyCF_ALLOW_TOP_LEVEL_AWAIT
        self.statement: types.CodeType | None = None

    def runcode(self, statement: types.CodeType) -> None:
        self.statement = statement  # run by `feed`, on the event loop

    def showsyntaxerror(self, *arguments: Any, **named: Any) -> None:
        super().showsyntaxerror(*arguments, **named)
        raise SystemExit(1)

    async def feed(self, line: str) -> bool:
        """Enter a line, and return whether the statement continues on the next one."""
        more = self.push(line)
        if self.statement is not None:
            result = types.FunctionType(self.statement, self.locals)()
            self.statement = None
            if inspect.iscoroutine(result):
                await result
        return more


async def main(path: Path) -> None:
    prompt, more = Prompt(), False
    for line in path.read_text(encoding="utf-8").splitlines():
        more = await prompt.feed(line)
    if more and await prompt.feed(""):
        sys.exit("the block ends in the middle of a statement")


if __name__ == "__main__":
    sys.path[0] = ""  # as at a prompt, import from the current directory
    asyncio.run(main(Path(sys.argv[1])))
