"""The options of ``sbatch``, and of ``srun`` outside an allocation.

An option is implemented (see `request`), ignored with a warning, or rejected if the result would be wrong without it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from typing import TypeVar

from p2p.features.slurm.commands.script import SbatchLine
from p2p.features.slurm.in_job import getopt
from p2p.features.slurm.in_job.getopt import GetoptOption, ValueRule, exact_table_of, table_of
from p2p.features.slurm.in_job.srun_options import NO_PMI
from p2p.system.errors import Usage

Parsed = TypeVar("Parsed")


IMPLEMENTED = table_of("""
    account/A= array/a= begin/b= chdir/D= clusters/M= comment= constraint/C= cpus-per-gpu= cpus-per-task/c= deadline=
    dependency/d= distribution/m= error/e= exclude/x= exclusive? export= export-file= gpu-bind= gpus/G= gpus-per-node=
    gpus-per-task= gres= input/i= job-name/J= kill-on-bad-exit/K? label/l mem= mem-per-cpu= mem-per-gpu= mincpus=
    nice? no-requeue nodelist/w= nodes/N= ntasks/n= ntasks-per-gpu= ntasks-per-node= open-mode= output/o= overcommit/O
    parsable partition/p= priority= qos/q= quiet/Q requeue secret= signal= time/t= tmp= unbuffered/u wait/W wckey=
    working-dir= wrap= yes mail-type= mail-user=
""") | exact_table_of("outputs= resume-with=")
# These ask for what happens anyway, or permit something that never happens.
SATISFIED = table_of("""
    get-user-env? ignore-pbs oversubscribe/s share time-min= use-min-nodes verbose/v wait-all-nodes=
""")
# These affect only speed or accounting.
IGNORED = table_of("""
    acctg-freq= contiguous core-spec/S= cores-per-socket= cpu-bind= cpu-freq= delay-boot= extra-node-info/B= gpu-freq=
    gres-flags= hint= kill-on-invalid-dep? mcs-label= mem-bind= network= ntasks-per-core=
    ntasks-per-socket= power= profile= sockets-per-node= spread-job switches= thread-spec= threads-per-core=
""")
# These are ignored too. The warning says what happens instead.
_EFFECTS = {
    "bb= bbf=": "there are no burst buffers, so no files are staged; copy them in the script",
    "gid= uid=": "the node decides which user runs a job",
    "licenses/L=": "licenses are not counted; limit concurrency with --array=1-9%2 or --dependency=singleton",
    "mpi=": NO_PMI,
    "no-kill/k?": "a job that loses one of its nodes is requeued",
    "propagate?": "resource limits are those of the node; call ulimit in the script",
    "reboot": "jobs cannot reboot nodes",
    "reservation=": "there are no reservations; select nodes with --constraint or --nodelist",
}
EXPLAINED = {name: why for names, why in _EFFECTS.items() for name in table_of(names)}
EXPLAINED["batch"] = "the first node cannot have its own constraint; use --constraint"
_REASONS = {
    "cluster-constraint=": "there is only one cluster; choose another with --context",
    "container=": "the script would run outside the container; start the container in the script",
    "gpus-per-socket=": "sockets are not scheduled; use --gpus-per-node",
    "hold/H": "holding a job is not supported; submit it when it may run, or use --begin",
    "nodefile/F=": "a job can name only one node: use --nodelist=NODE",
    "test-only": "start times cannot be predicted; after submitting, p2pctl why JOB shows what the job waits for",
}
_SRUN_REASONS = {
    "immediate/I?": "a job waits until it can start; cancel it with p2pctl slurm scancel",
}
REJECTED = {name: why for names, why in (_REASONS | _SRUN_REASONS).items() for name in table_of(names)}
_ALREADY_SO = {("mpi", "none"), ("no-kill", "off"), ("propagate", "none"), ("kill-on-invalid-dep", "yes")}
_SAME = {"tasks-per-node": "ntasks-per-node", "workdir": "chdir", "gpu": "gpus", "cluster": "clusters"}
# Abbreviations that the options of a step would make ambiguous.
_SHORTENED = {
    "jo": "job-name", "job": "job-name", "di": "distribution", "dis": "distribution", "qu": "quiet", "qui": "quiet",
}  # fmt: skip
GLOBAL = table_of("url= token-file= timeout= json") | exact_table_of("context=")
SBATCH = IMPLEMENTED | SATISFIED | IGNORED | GLOBAL | table_of(" ".join(_EFFECTS))
SBATCH |= exact_table_of(" ".join([*_REASONS, "batch=", *(f"{name}=" for name in _SAME)]))
# srun passes these on to its step. Some have another meaning for sbatch.
OF_THE_STEP = table_of("""
    cpu-bind= disable-status/X distribution/m= epilog= error/e= exact gpu-bind= input/i= kill-on-bad-exit/K? label/l
    multi-prog output/o= overlap preserve-env/E prolog= quit-on-interrupt relative/r= task-epilog= task-prolog=
    unbuffered/u wait/W=
""")
SRUN = SBATCH | OF_THE_STEP | exact_table_of(" ".join(_SRUN_REASONS))
SRUN |= table_of("pty jobid=") | exact_table_of("idle-timeout=")  # see `p2p.features.slurm.commands.srun`
SRUN |= {short: GetoptOption("", SRUN[name].value, abbreviated=False) for short, name in _SHORTENED.items()}

# Slurm's input variables are SBATCH_ and the option's name in capitals, with these exceptions.
_VARIABLES = {
    "ARRAY_INX": "array", "MEM_PER_NODE": "mem", "REQ_SWITCH": "switches", "TIMELIMIT": "time",
    "WAIT4SWITCH": "switches",
} | {
    name.upper().replace("-", "_"): name
    for name in """
        account acctg-freq batch clusters constraint container core-spec cpus-per-gpu delay-boot distribution error
        exclusive export get-user-env gpu-bind gpu-freq gpus gpus-per-node gpus-per-task gres gres-flags hint input
        job-name mem-bind mem-per-cpu mem-per-gpu network no-kill no-requeue open-mode output overcommit partition
        power profile qos requeue reservation signal spread-job thread-spec threads-per-core wait wckey
    """.split()  # noqa: SIM905
}  # fmt: skip


class OptionOrigin(IntEnum):
    """Where options were given, in rising order of precedence."""

    SCRIPT, ENVIRONMENT, COMMAND_LINE = range(3)


@dataclass(frozen=True, slots=True)
class GivenOptions:
    """The options of one script line, one variable or the command line. `where` is ``FILE:LINE``, the variable's name,
    or empty."""

    where: str
    origin: OptionOrigin
    values: dict[str, str] = field(default_factory=dict)
    outputs: list[str] = field(default_factory=list)  # this option and the next may be repeated
    secrets: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)  # warnings about these options

    def warn(self, text: str) -> None:
        self.notes.append(f"{self.where}: {text}" if self.where else text)

    def wrong(self, name: str, sentence: str, hint: str = "") -> Usage:
        """Build an error about one of these options."""
        return Usage(f"{self.where}: --{name}: {sentence}" if self.where else f"--{name}: {sentence}", hint)

    def add(self, name: str, value: str) -> None:
        """Raises Usage."""
        if (name, value.lower()) in _ALREADY_SO:
            return
        if name in REJECTED:
            raise self.wrong(name, REJECTED[name])
        if name in EXPLAINED:
            self.warn(f"--{name} is ignored: {EXPLAINED[name]}")
        elif name == "outputs":
            self.outputs.append(value)
        elif name == "secret":
            self.secrets.append(value)
        elif name == "mail-type" and name in self.values:
            self.values[name] += f",{value}"
        else:
            self.values.pop(name, None)  # keep the dict in order of last occurrence
            self.values[name] = value


def parse(
    words: Sequence[str], where: str = "", table: Mapping[str, GetoptOption] = SBATCH
) -> tuple[GivenOptions, list[str]]:
    """Return the options and the remaining words: the script and its arguments. Raises Usage."""
    given = GivenOptions(where, OptionOrigin.SCRIPT if where else OptionOrigin.COMMAND_LINE)
    try:
        found, rest = getopt.split(words, table, given.warn)
    except getopt.InvalidOption as error:
        hint = "for the supported options, see p2pctl slurm sbatch --help"
        raise Usage(f"{where}: {error}" if where else str(error), hint) from None
    for name, value in found:
        given.add((_SAME | _SHORTENED).get(name, name), value or "")
    return given, rest


def parse_line(line: SbatchLine, where: str) -> GivenOptions:
    """The options of one ``#SBATCH`` line. Raises Usage."""
    given, left = parse(line.words, where)
    if left:
        raise Usage(f"{where}: {left[0]!r} is not an option", "quote a value that contains spaces")
    return given


def of_environment(environ: Mapping[str, str]) -> list[GivenOptions]:
    """The options that ``SBATCH_`` variables set. Raises Usage."""
    found = []
    for suffix, name in _VARIABLES.items():
        value = environ.get(variable := f"SBATCH_{suffix}")
        if value is None:
            continue
        is_switch = SBATCH[name].value is ValueRule.NONE
        if value.lower() not in (
            ("0", "no") if is_switch else ("",) if SBATCH[name].value is ValueRule.REQUIRED else ()
        ):
            found.append(GivenOptions(variable, OptionOrigin.ENVIRONMENT))
            found[-1].add(name, "" if is_switch else value)
    return found


def ignored(all_given: Iterable[GivenOptions]) -> list[str]:
    """The ignored options, without duplicates."""
    return list(dict.fromkeys(f"--{name}" for given in all_given for name in given.values if name in IGNORED))


class JobOptions:
    """All options of a job, by name. Later items of `given` take precedence."""

    def __init__(self, given: Sequence[GivenOptions]) -> None:
        self.given = given

    def text(self, name: str) -> str | None:
        """The effective value: empty for a switch, None if the option was not given."""
        return next((given.values[name] for given in reversed(self.given) if name in given.values), None)

    def has(self, name: str) -> bool:
        return self.text(name) is not None

    def read(self, name: str, parse: Callable[[str], Parsed]) -> Parsed | None:
        """The parsed value. Raises Usage, with the line number."""
        text = self.text(name)
        try:
            return None if text is None else parse(text)
        except ValueError as error:
            raise self.wrong(name, str(error)) from None

    def read_or_ignore(self, name: str, parse: Callable[[str], Parsed]) -> Parsed | None:
        """Like `read`, for an option that the job can do without. An invalid value causes a warning."""
        text = self.text(name)
        try:
            return None if text is None else parse(text)
        except ValueError as error:
            self.ignore(name, str(error))
            return None

    def ignore(self, name: str, why: str) -> None:
        """Removes an option that was given, with a warning."""
        self.source_of(name).warn(f"--{name} is ignored: {why}")
        for given in self.given:
            given.values.pop(name, None)

    def source_of(self, name: str) -> GivenOptions:
        """Where the effective value of an option was given."""
        return next(given for given in reversed(self.given) if name in given.values)

    def warnings(self) -> list[str]:
        """The warnings about all options so far, without duplicates."""
        return list(dict.fromkeys(note for given in self.given for note in given.notes))

    def among(self, *names: str) -> list[str]:
        """Those of these equivalent options that apply, from first to last. Only the highest `OptionOrigin` counts."""
        found = [(given.origin, name) for given in self.given for name in given.values if name in names]
        return [name for origin, name in found if origin == found[-1][0]]

    def outputs(self) -> list[tuple[GivenOptions, str]]:
        """Every path of ``--outputs``, from the script and the command line, with the line that has it."""
        return [(given, path) for given in self.given for path in given.outputs]

    def wrong(self, name: str, sentence: str, hint: str = "") -> Usage:
        """Build an error about an option that was given."""
        return self.source_of(name).wrong(name, sentence, hint)
