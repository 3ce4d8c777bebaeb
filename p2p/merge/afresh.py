"""What it means to start afresh, as ``--no-continue`` and grids do.

The job lacks the files that earlier runs of its own program have brought back. It still gets those of other programs,
such as prepared data. A job that continues, which is the default, gets both.
"""

from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Sequence
from functools import cache
from itertools import takewhile
from urllib.parse import quote

from coordination.jobs.values.environment_files import LOCKS
from p2p.merge.ledger import ProjectLedger

SEPARATORS = re.compile(r"""[\s;&|<>()'"]+""")
_SCRIPT = re.compile(r"[^-=][^=]*\.(?:py|sh|bash|R|r|jl|js|lua|pl|rb|ipynb)")
_LAUNCHER = re.compile(r"torch\.distributed\.(?:run|launch)|accelerate\.commands\.\w+|deepspeed[\w.]*|cProfile|pdb")
_PLAIN = re.compile(r"[\w./-]*[A-Za-z][\w-]*")
_ARGUMENT = re.compile(r"-.*|[\d.e-]+|.*[={].*|.*\.(?:ya?ml|json|toml)")


def own_files(ledger: ProjectLedger, command: Sequence[str], *, has_components: bool = False) -> set[str]:
    """The paths in the ledger that earlier runs of this program have created. Components pass files to each other, so
    they count as one program. A lock file of packages is no result."""
    is_own = cache(lambda earlier: is_same_program(shlex.split(earlier), command))
    return {
        path
        for path, brought in ledger.files.items()
        if not (brought.is_apart or is_lock(path))
        and (is_own(brought.command) or (has_components and brought.job in ledger.with_components))
    }


def is_lock(path: str) -> bool:
    return posixpath.basename(path) in LOCKS.values()


def is_same_program(command: Sequence[str], other: Sequence[str]) -> bool:
    """A command that leaves its subcommand to a default, or the program to its image, may run the same as any other."""
    return all(map(str.__eq__, _program_of(command).split(), _program_of(other).split()))


def _program_of(command: Sequence[str]) -> str:
    """What stays the same when a program is run with other arguments: its script, its module, or else its name with
    any subcommands. Empty if the command has only arguments."""
    words = words_of(command)
    for before, word in zip(["", *words], words, strict=False):
        if (before == "-m" and not _LAUNCHER.fullmatch(word)) or _SCRIPT.fullmatch(word):
            return posixpath.normpath(word).removesuffix(".py").replace("/", ".")
    if not words or _ARGUMENT.fullmatch(words[0]):
        return ""
    if "-c" in command[:2]:
        return quote(shlex.join(command))
    return " ".join([*words[:1], *takewhile(lambda word: word[0] != "-" and _PLAIN.fullmatch(word), words[1:])])


def words_of(command: Sequence[str]) -> list[str]:
    """Also those inside a line of shell."""
    return [word for argument in command for word in SEPARATORS.split(argument) if word]
