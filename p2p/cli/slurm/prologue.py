"""The text that a batch job reads from its standard input: what runs first, and behind that the script as it was.

The command is ``sh -s SCRIPT ARGUMENTS``, which is what people see in lists. The shell sets Slurm's variables and puts
``srun`` and ``scontrol`` before the job's PATH, then the script takes its place: as a file of its own, so that ``$0``,
its arguments, its exit code and signals are as its author knows them, and its standard input is free.

Output goes where ``p2pctl logs`` finds it, and into the files that Slurm would write.
"""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from p2p.cli.slurm import file_names
from p2p.cli.slurm.values import Signal

PLACEHOLDER, KEPT = "{array_index}", "{array_index\\}"  # an array fills in the first one, wherever it stands
_RESTORE = r"s/\({array_index\)\\}/\1}/g"
NOWHERE = "/dev/null"
_FOLDER = Path(__file__).parent
_STAND_INS = ("srun", "scontrol")
_COMMANDS = ("sbatch", "scancel", "sinfo", "squeue")  # for scripts that submit more, or look after themselves
_END = "END_OF_PROGRAM"


@dataclass(frozen=True, slots=True, kw_only=True)
class Files:
    """Where a job's output goes besides its log, as patterns of `file_names`. `error` is None if both go into one. An
    empty `output`: nowhere."""

    output: str
    error: str | None = None
    input: str = NOWHERE
    folder: str = ""  # a word of a shell before relative names
    append: bool = False


def text_of(
    script: str,
    variables: Mapping[str, str],
    files: Files,
    *,
    submitted_from: str | None,
    submitted: str = "(null)",
    warning: tuple[Signal, int] | None = None,
    in_bash: bool = False,
) -> str:
    """`submitted_from`: the folder that SLURM_SUBMIT_DIR names; None is the one in which the job starts. `submitted`:
    the path of the script, which some look up. `warning`: a signal, and after how many seconds it comes. `in_bash`:
    bash needs more than our PATH to find all programs."""
    interpreter = script.partition("\n")[0].removeprefix("#!").split()[0]
    told = {**variables} | ({"SLURM_SUBMIT_DIR": submitted_from} if submitted_from is not None else {})
    lines = [
        "{",
        *(f"export {name}={shlex.quote(value)}" for name, value in told.items()),
        *(['export SLURM_SUBMIT_DIR="$PWD"'] if submitted_from is None else []),
        _program("injob"),
        *_stand_ins(),
        f'echo {shlex.quote(submitted)} >"$here/submitted"',
        *([_warning(*warning)] if warning is not None else []),
        *_copies(files),
        *(["in_bash"] if in_bash else []),
        f"interpreter={shlex.quote(interpreter)}",
        '[ -x "$interpreter" ] || { echo "$1 needs $interpreter, which $P2P_NODE_ID does not have" >&2; exit 127; }',
        "shift",
    ]
    begins = "\n".join(lines).count("\n") + 6  # the script: four more lines stand before it
    restored = f" | sed '{_RESTORE}'" if PLACEHOLDER in script else ""
    return "\n".join(
        [
            *lines,
            f'tail -n +{begins} "$P2P_JOB_DIR/stdin"{restored} >"$here/slurm_script"',
            'chmod 700 "$here/slurm_script"',
            f'exec "$here/slurm_script" "$@" <{file_names.as_shell_word(files.input)}',
            "}",
            script.replace(PLACEHOLDER, KEPT),
        ]
    )


def _program(name: str) -> str:
    """A program that travels, without its comments."""
    rows = (_FOLDER / f"{name}.sh").read_text(encoding="utf-8").splitlines()
    return "\n".join(row for row in rows if row.strip() and (row.startswith("#!") or not row.lstrip().startswith("#")))


def _stand_ins() -> list[str]:
    """The lines that make the programs which a script finds on its PATH."""
    made = [f"cat >\"$here/{name}\" <<'{_END}'\n{_program(name)}\n{_END}" for name in _STAND_INS]
    return [
        *made,
        f"for name in {' '.join(_COMMANDS)}; do",
        'printf \'#!/bin/sh\\nexec p2pctl %s "$@"\\n\' "$name" >"$here/$name"; done',
        "for name in module ml; do printf '#!/bin/sh\\n' >\"$here/$name\"; done",
        'chmod 700 "$here"/*',
    ]


def _warning(signal: Signal, after: int) -> str:
    whom = "script" if signal.to_script else "steps"
    return f'mkdir -p "$here/steps"; (warn {signal.name} {after} {whom} </dev/null >/dev/null 2>&1 &)'


def _copies(files: Files) -> list[str]:
    if files.output in ("", NOWHERE) and files.error in (None, "", NOWHERE):
        return []
    output = _name(files.output or NOWHERE, files)
    error = _name(files.error, files) if files.error else '"$out"'
    return [
        f"out={output}",
        f"err={error}",
        'if [ "$SLURM_NODEID" -gt 0 ]; then out=$(of_node "$out") err=$(of_node "$err"); fi',
        'mkdir -p -- "$(dirname -- "$out")" "$(dirname -- "$err")"',
        *([] if files.append else ['if [ "$P2P_ATTEMPT" = 1 ]; then true >"$out"; true >"$err"; fi']),
        'mkfifo "$here/out" "$here/err"',
        '(copy "$out" <"$here/out" &)',
        '(copy "$err" <"$here/err" >&2 &)',
        'exec >"$here/out" 2>"$here/err"',
    ]


def _name(pattern: str, files: Files) -> str:
    return ("" if pattern.startswith("/") else files.folder) + file_names.as_shell_word(pattern)
