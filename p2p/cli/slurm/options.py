"""Parses the options of ``sbatch`` and ``srun``: ``--x=y``, ``--x y``, ``-xy``, ``-x y`` and abbreviated long options.

Each option is supported (see `request`), ignored with a warning, or rejected because ignoring it would change the job.
"""

from __future__ import annotations

import difflib
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field

from p2p.cli.slurm.script import Line
from p2p.errors import Usage

# Long name -> short name. `TAKEN` options have a value, `SWITCHES` have none, and for `EITHER` it is optional.
TAKEN = {
    "array": "a", "begin": "b", "chdir": "D", "comment": "", "constraint": "C", "cpus-per-gpu": "",
    "cpus-per-task": "c", "dependency": "d", "error": "e", "export": "", "gpus": "G", "gpus-per-node": "",
    "gpus-per-task": "", "gres": "", "input": "i", "job-name": "J", "mem": "", "mem-per-cpu": "", "mem-per-gpu": "",
    "nodelist": "w", "nodes": "N", "ntasks": "n", "ntasks-per-node": "", "open-mode": "", "output": "o",
    "outputs": "", "partition": "p", "secret": "", "signal": "", "time": "t", "tmp": "", "working-dir": "",
    "wrap": "",
}  # fmt: skip
SWITCHES = {"no-requeue": "", "parsable": "", "requeue": "", "wait": "W", "yes": ""}
EITHER = {"exclusive": ""}
SHARED = ("url", "token-file", "context", "timeout")  # global options; --json is a switch
SAME = {"tasks-per-node": "ntasks-per-node", "workdir": "chdir", "gpu": "gpus"}
NO_MEANING = {
    "account": "A", "acctg-freq": "", "bb": "", "bbf": "", "clusters": "M", "core-spec": "S", "cores-per-socket": "",
    "cpu-bind": "", "cpu-freq": "", "deadline": "", "delay-boot": "", "distribution": "m", "exclude": "x",
    "export-file": "", "extra-node-info": "B", "gid": "", "gpu-bind": "", "gpu-freq": "", "gres-flags": "", "hint": "",
    "licenses": "L", "mail-type": "", "mail-user": "", "mcs-label": "", "mem-bind": "", "mincpus": "", "mpi": "",
    "network": "", "ntasks-per-core": "", "ntasks-per-gpu": "", "ntasks-per-socket": "", "power": "", "priority": "",
    "profile": "", "qos": "q", "reservation": "", "sockets-per-node": "", "switches": "", "thread-spec": "",
    "threads-per-core": "", "time-min": "", "uid": "", "wait-all-nodes": "", "wckey": "",
}  # fmt: skip
NO_MEANING_SWITCHES = {
    "contiguous": "", "get-user-env": "", "kill-on-invalid-dep": "", "nice": "", "no-kill": "k", "overcommit": "O",
    "oversubscribe": "s", "propagate": "", "reboot": "", "share": "", "spread-job": "", "use-min-nodes": "",
}  # fmt: skip
QUIET = {"ignore-pbs": "", "quiet": "Q", "verbose": "v", "label": "l", "unbuffered": "u", "kill-on-bad-exit": "K",
         "json": ""}  # fmt: skip
REFUSED = {
    "hold": ("H", "holding a job is not supported; submit it when it may run, or use --begin"),
    "nodefile": ("F", "a job can name only one node: use --nodelist=NODE"),
    "pty": ("", "jobs have no terminal; log in to the node with ssh"),
    "test-only": ("", "start times cannot be predicted; after submitting, p2pctl why JOB shows what the job waits for"),
}
_WITHOUT_VALUE = {**SWITCHES, **EITHER, **NO_MEANING_SWITCHES, **QUIET, **{name: it[0] for name, it in REFUSED.items()}}
_WITH_VALUE = {**TAKEN, **NO_MEANING, **dict.fromkeys(SHARED, "")}
_ALL = {**_WITHOUT_VALUE, **_WITH_VALUE}
_BY_LETTER = {letter: name for name, letter in _ALL.items() if letter}


@dataclass(frozen=True, slots=True)
class Given:
    """The options of one script line or of the command line. `where` is ``FILE:LINE``, or empty."""

    where: str
    values: dict[str, str] = field(default_factory=dict)
    ignored: list[str] = field(default_factory=list)
    outputs: list[str] = field(default_factory=list)  # this option and the next may be repeated
    secrets: list[str] = field(default_factory=list)

    def wrong(self, name: str, sentence: str, hint: str = "") -> Usage:
        """Build an error about one of these options."""
        return Usage(f"{self.where}: --{name}: {sentence}" if self.where else f"--{name}: {sentence}", hint)


def parse(words: Sequence[str], where: str = "") -> tuple[Given, list[str]]:
    """Return the options and the remaining words: the script and its arguments. Raises Usage."""
    given, left = Given(where), list(words)
    while left and left[0].startswith("-") and left[0] != "-":
        word = left.pop(0)
        if word == "--":
            break
        for name, value in _split(word, left, given):
            _note(given, name, value)
    return given, left


def _split(word: str, left: list[str], given: Given) -> Iterator[tuple[str, str | None]]:
    """Yield the options in one word, such as ``-Wn4``, with their values. A value may be popped from `left`."""
    if word.startswith("--"):
        written, equals, value = word[2:].partition("=")
        name = _full_name(written, given)
        yield name, value if equals else _next(name, left, given) if name in _WITH_VALUE else None
        return
    letters = word[1:]
    while letters:
        letter, letters = letters[0], letters[1:]
        known = _BY_LETTER.get(letter)
        if known is None:
            raise Usage(f"{given.where and f'{given.where}: '}there is no option -{letter}", _HINT)
        if known in _WITH_VALUE:
            yield known, letters.removeprefix("=") or _next(known, left, given)
            return
        yield known, None


_HINT = "for the supported options, see p2pctl sbatch --help"


def _next(name: str, left: list[str], given: Given) -> str:
    if not left:
        raise given.wrong(name, "needs a value")
    return left.pop(0)


def _full_name(written: str, given: Given) -> str:
    """Expand a possibly abbreviated option name."""
    name = SAME.get(written, written)
    # Options that Slurm lacks cannot be abbreviated, so that --out means --output, as it does there.
    ours = ("outputs", "context")
    found = [name] if name in _ALL else [known for known in _ALL if known.startswith(name) and known not in ours]
    if len(found) == 1 and name:
        return found[0]
    near = found or difflib.get_close_matches(name, _ALL, 1)
    guess = f"; did you mean --{' or --'.join(near[:3])}?" if near and name else ""
    raise Usage(f"{given.where and f'{given.where}: '}there is no option --{written[:40]}{guess}", _HINT)


def _note(given: Given, name: str, value: str | None) -> None:
    if name in REFUSED:
        raise given.wrong(name, REFUSED[name][1])
    if name in NO_MEANING or name in NO_MEANING_SWITCHES:
        given.ignored.append(f"--{name}")
    elif name == "outputs":
        given.outputs.append(value or "")
    elif name == "secret":
        given.secrets.append(value or "")
    elif name not in QUIET or name == "json":
        given.values.pop(name, None)  # keep the dict in order of last occurrence
        given.values[name] = value or ""


def ignored(all_given: Iterable[Given]) -> list[str]:
    """The ignored options, without duplicates."""
    return list(dict.fromkeys(name for given in all_given for name in given.ignored))


def parse_line(line: Line, where: str) -> Given:
    """The options of one ``#SBATCH`` line. Raises Usage."""
    given, left = parse(line.words, where)
    if left:
        raise Usage(f"{where}: {left[0]!r} is not an option", "quote a value that contains spaces")
    return given
