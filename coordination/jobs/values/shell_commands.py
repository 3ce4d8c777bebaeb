"""Finds the words of a command that a shell reads as code. The words are a job's, or those of a command in a script."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

SHELLS = frozenset({"sh", "bash", "dash", "ksh", "zsh", "ash", "mksh", "rbash"})
_SHELL_VARIABLES = frozenset({"$SHELL", "${SHELL}", "$BASH", "${BASH}"})
_SCRIPT_FLAG = re.compile(r"-[abd-zA-Z]*c[a-zA-Z]*")
_WITH_VALUE = re.compile(r"[-+][a-zA-Z]*[oO]|--rcfile|--init-file")
_STREAM = re.compile(r"/dev/(?:stdin|fd/.*)|<\(.*", re.DOTALL)
# The programs that read their arguments as code, each with the options that make it do so. None: it always does.
_EVALUATORS: dict[str, re.Pattern[str] | None] = {
    **dict.fromkeys(("eval", "trap", "alias", "let", "ssh", "su", "sg", "runuser", "watch", "parallel", "tmux")),
    **dict.fromkeys(("fish", "csh", "tcsh", "pwsh", "flock", "script"), re.compile(r"-[a-z]*c|--?[Cc]ommand.*")),
    **dict.fromkeys(("declare", "typeset", "local", "readonly"), re.compile(r"-[a-zA-Z]*[aAin][a-zA-Z]*")),
    "[[": re.compile(r"-(?:eq|ne|lt|le|gt|ge|v)"),
    "env": re.compile(r"-[iv]*S.*|--split-string.*", re.DOTALL),
    "sudo": re.compile(r"-[EHn]*[is]|--login|--shell"),
    "sbatch": re.compile(r"--wrap.*", re.DOTALL),
}
_BEFORE_PROGRAM = re.compile(
    r"[!{]|if|then|elif|else|while|until|do|time|command|builtin|exec|"
    r"env|sudo|nohup|nice|timeout|setsid|stdbuf|srun|xargs|sshpass|uv|run|p2p-engine|[0-9.]+[smhd]?"
)
_ASSIGNMENT = re.compile(r"\w+\+?=")


def script_positions(words: Sequence[str]) -> Iterator[tuple[int, int]]:
    """The positions of the shell and of SCRIPT in each ``sh -c SCRIPT``, which may follow any launcher."""
    for shell, operand in _shells(words):
        if operand < len(words) and any(map(_SCRIPT_FLAG.fullmatch, words[shell + 1 : operand])):
            yield shell, operand


def runs_its_input(words: Sequence[str]) -> bool:
    """Whether a shell takes its script from standard input or from another command, and not from a file."""
    if len(words) > 1 and words[0] in (".", "source"):
        return _STREAM.fullmatch(words[1]) is not None
    return any(
        operand >= len(words) or "-s" in words[shell:operand] or _STREAM.fullmatch(words[operand])
        for shell, operand in _shells(words)
    )


def evaluator_position(words: Sequence[str]) -> int | None:
    """The position of a program such as ``eval`` or ``ssh``, which reads the words after it as code. The same word as
    an argument, as in ``python main.py eval``, does not count."""
    programs = list(_program_positions(words))
    for name, at in {_name(words[at]): at for at in reversed(programs)}.items():
        if name in _EVALUATORS:
            option, is_launcher = _EVALUATORS[name], _BEFORE_PROGRAM.fullmatch(name)
            if option is None or any(map(option.fullmatch, words[at + 1 : programs[-1] + 1 if is_launcher else None])):
                return at
    return None


def _shells(words: Sequence[str]) -> Iterator[tuple[int, int]]:
    """The position of each shell, and that of the first word after its options."""
    at = 0
    while at < len(words):
        shell, at = at, at + 1
        if _name(words[shell]) in SHELLS or words[shell] in _SHELL_VARIABLES:
            while at < len(words) and words[at].startswith(("-", "+")):
                at += 2 if _WITH_VALUE.fullmatch(words[at]) else 1
            yield shell, at
            at += 2  # the script, and its $0


def _program_positions(words: Sequence[str]) -> Iterator[int]:
    """The words up to the first that is certainly a program. A word after an option may be that option's value."""
    follows_option = False
    for at, word in enumerate(words):
        yield at
        is_option = word.startswith("-")
        if not (is_option or follows_option or _ASSIGNMENT.match(word) or _BEFORE_PROGRAM.fullmatch(_name(word))):
            return
        follows_option = is_option and word != "--" and "=" not in word


def _name(word: str) -> str:
    return word if _ASSIGNMENT.match(word) else word.rpartition("/")[2]
