"""Builds the standard input of a batch job: a shell prologue followed by the original script.

The job's command is ``sh -s SCRIPT ARGUMENTS``. The prologue sets Slurm's variables, puts ``srun`` and ``scontrol`` on
PATH, writes the script to a file and execs it. ``$0``, the arguments, the exit code, signals and standard input
therefore behave as in Slurm. Output goes to the job's log and to the files that Slurm would write.
"""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from p2p.cli.slurm import file_names
from p2p.slurm.values import Signal

PLACEHOLDER, KEPT = "{array_index}", "{array_index\\}"  # arrays substitute PLACEHOLDER everywhere
_RESTORE = r"s/\({array_index\)\\}/\1}/g"
NOWHERE = "/dev/null"
_FOLDER = Path(__file__).parent
_STAND_INS = ("srun", "scontrol")
_COMMANDS = ("sbatch", "scancel", "sinfo", "squeue")  # for scripts that submit or inspect jobs
_END = "END_OF_PROGRAM"


@dataclass(frozen=True, slots=True, kw_only=True)
class Files:
    """Patterns (`file_names`) for the job's files. `error` is None to share `output`. An empty `output` means no
    file."""

    output: str
    error: str | None = None
    input: str = NOWHERE
    folder: str = ""  # shell word to prefix to relative names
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
    """`submitted_from` is the value of SLURM_SUBMIT_DIR, or None for the job's start directory. `submitted` is the
    script's original path. `warning` is a signal and its delay in seconds. `in_bash` adds the setup that bash needs,
    beyond PATH, to find our programs."""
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
    begins = "\n".join(lines).count("\n") + 6  # the script's first line, after four more lines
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
    """The text of a bundled shell script, without comments."""
    rows = (_FOLDER / f"{name}.sh").read_text(encoding="utf-8").splitlines()
    return "\n".join(row for row in rows if row.strip() and (row.startswith("#!") or not row.lstrip().startswith("#")))


def _stand_ins() -> list[str]:
    """Shell lines that create the Slurm programs on the script's PATH."""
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
