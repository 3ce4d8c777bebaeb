"""A provider whose machines are allocations of a real Slurm cluster, each a batch job with the machine's name.

Each call is one Bash script, which runs on this node or over ssh on a login host. It is passed on standard input, so
the join command is in no process's arguments there. An allocation that has finished is listed as ended while its output
file is in the output folder. `down` moves that file to the subfolder `RELEASED`.
"""

from __future__ import annotations

import asyncio
import re
import shlex
from collections.abc import Mapping
from typing import NamedTuple

from coordination.errors import InvalidInput
from coordination.pools import names
from coordination.pools.records import Listed, MachinePool, Presence
from p2p.features.pools.providers import slurm_scripts
from p2p.features.pools.providers.base import MAX_MESSAGE_CHARS, Provider, ProviderError, explanation, secret_file
from p2p.features.pools.providers.slurm_options import SlurmOptions, sbatch_arguments
from p2p.system.ssh_options import PLAIN_COMMAND

SSH_KEY = "SSH_KEY"  # as a secret of the pool, the private key for the login host
RELEASED = "released"
KEEP_OUTPUT_DAYS = 7
_SSH_DEFAULTS = ("ConnectTimeout=20", "ServerAliveInterval=15")
_FORMAT = "%i|%T|%P|%r|%j"  # the name is last, because the user's other jobs may have any name
_SQUEUE = f"slurm squeue --noheader --all --states=all --user=\"$UID\" --format='{_FORMAT}'"
_DIVIDER = "--- p2p next ---"
_ENDED = frozenset(
    {"BOOT_FAIL", "CANCELLED", "COMPLETED", "DEADLINE", "FAILED", "NODE_FAIL", "OUT_OF_MEMORY", "PREEMPTED", "TIMEOUT"}
)
_QUEUED = frozenset({"PENDING", "CONFIGURING"})
# By default Slurm accepts a job that exceeds a limit, and keeps it pending until an administrator raises the limit.
# The reasons are those of src/common/job_state_reason.c in Slurm's source.
_NEVER_STARTS = re.compile(
    r"Partition(Time|Node)Limit|DependencyNeverSatisfied|(QOS|Assoc)Max\w+Per(Job|Node)(Limit)?|QOSMin\w+"
    r"|MaxMemPerLimit|(QOS|Account)NotAllowed"
)
# These pass as other jobs finish. Any other reason raises an alert, and the job stays queued, because Slurm also
# reports some, such as InvalidAccount and BadConstraints, for jobs that start later.
_PASSES = re.compile(
    r"|None|Priority|Resources|BeginTime|Prolog|Cleaning|SchedDefer|Dependency|Licenses|Reservation|FedJobLock"
    r"|Nodes required for job .*|ReqNodeNotAvail.*|Power\w+|BurstBuffer(Resources|StageIn)|AssocMaxJobsLimit"
    r"|\w*Max\w+Per(User|Account)(Limit)?|(QOS|Association)(Job|Resource)Limit"
    r"|(QOS|Assoc)Grp(\w+RunMinutes(Limit)?|(?!\w*(Minutes|Wall))\w+)"
)
_ENDED_BY_SLURM = frozenset({"BOOT_FAIL", "CANCELLED", "DEADLINE", "NODE_FAIL", "PREEMPTED"})


class SlurmProvider(Provider):
    Options = SlurmOptions
    WHERE = ("ssh",)

    def __init__(self, pool: MachinePool, label: str, secrets: Mapping[str, str]) -> None:
        super().__init__(pool, label, secrets)
        self.options = SlurmOptions.model_validate(pool.options, strict=False)

    @classmethod
    def check(cls, pool: MachinePool) -> None:
        super().check(pool)
        options = SlurmOptions.model_validate(pool.options, strict=False)
        if not options.ssh and (options.ssh_option or SSH_KEY in pool.secrets):
            raise InvalidInput("options", f"ssh_option and the secret {SSH_KEY} need the option ssh, the login host")
        if "folder" in pool.node:
            raise InvalidInput("node.folder", "has no effect in a Slurm pool; use --option folder=DIR")

    async def up(self, name: str, join_command: str) -> None:
        script = slurm_scripts.batch_script(name, self.pool, self.options, join_command)
        arguments = shlex.join(sbatch_arguments(name, self.pool, self.options))
        output = await self._call(
            "sbatch",
            'mkdir -p -m 700 "$outputs"',
            'cd "$outputs"',
            f"printf %s {shlex.quote(script)} | slurm sbatch {arguments}",
        )
        if not any(line.partition(";")[0].isdigit() for line in output.splitlines()):
            raise ProviderError(f"sbatch did not print a job id: {output[:200]!r}")

    async def down(self, name: str) -> None:
        old = f"-name '{self.pool.name}-{self.label}-*.out' -mtime +{KEEP_OUTPUT_DAYS}"
        await self._call(
            "scancel",
            f'slurm scancel --user="$UID" --name={shlex.quote(name)}',
            f"if [ -e {_output(name)} ]; then",
            f'  mkdir -p "$outputs/{RELEASED}"',
            f'  mv -f {_output(name)} "$outputs/{RELEASED}/"',
            f'  find "$outputs/{RELEASED}" -maxdepth 1 {old} -delete',
            "fi",
        )

    async def list(self) -> dict[str, Listed]:
        """The files are listed first. An allocation that has one has started, so it has ended if squeue lacks it."""
        output = await self._call("squeue", '[ ! -d "$outputs" ] || ls -1 "$outputs/"', f"echo '{_DIVIDER}'", _SQUEUE)
        files, _, queue = output.partition(_DIVIDER)
        started = {file.removesuffix(".out") for file in files.splitlines() if file.endswith(".out")}
        found = dict.fromkeys(started, Listed(Presence.ENDED, "its Slurm job has finished"))
        jobs = await asyncio.to_thread(parse_squeue, queue)
        found |= {name: job.listed for name, job in jobs.items() if name in started or not job.is_finished}
        return {name: listed for name, listed in found.items() if names.is_ours(name, self.pool.name, self.label)}

    async def explain(self, name: str) -> str:
        output = await self._call(
            "squeue",
            f"{_SQUEUE} --name={shlex.quote(name)}",
            f"echo '{_DIVIDER}'",
            f"tail -c {MAX_MESSAGE_CHARS} {_output(name)} 2> /dev/null ||",
            f"  tail -c {MAX_MESSAGE_CHARS} {_output(f'{RELEASED}/{name}')} 2> /dev/null || echo '{_DIVIDER}'",
        )
        queue, _, tail = output.partition(_DIVIDER)
        job, tail = parse_squeue(queue).get(name), tail.strip()
        if tail == _DIVIDER:
            has_run = job is not None and job.state in ("RUNNING", "FAILED", "COMPLETED")
            tail = "it has no output file; compute nodes must share the option output_folder" if has_run else ""
        return explanation(job.listed.message if job else "", tail)

    async def _call(self, what: str, *lines: str) -> str:
        """Returns the output of the lines alone, without that of login scripts."""
        script = slurm_scripts.call("\n".join(lines), self.options)
        if self.options.ssh:
            what = f"{what} on {self.options.ssh}"
            output = await self._over_ssh(script, what)
        else:
            output = await self.run(["bash", "-s"], stdin=script, what=what)
        body, end, _ = output.partition(slurm_scripts.START)[2].rpartition(slurm_scripts.END)
        if not end:
            raise ProviderError(f"{what} did not run to its end; a login script may have exited: {output[-200:]!r}")
        return body.strip()

    async def _over_ssh(self, script: str, what: str) -> str:
        """ssh uses the first value that it gets for a setting."""
        settings = ["BatchMode=yes", *self.options.ssh_option, *_SSH_DEFAULTS]
        argv = ["ssh", *(f"-o{setting}" for setting in settings), *PLAIN_COMMAND]
        command = ["--", self.options.ssh, "bash -l -s"]
        if SSH_KEY not in self.secrets:
            return await self.run([*argv, *command], stdin=script, what=what)
        async with secret_file("ssh key", f"{self.secrets[SSH_KEY].strip()}\n") as path:
            argv += ["-oIdentitiesOnly=yes", "-i", path]
            return await self.run([*argv, *command], stdin=script, env={SSH_KEY: ""}, what=what)


def _output(name: str) -> str:
    return f'"$outputs"/{shlex.quote(name)}.out'


class SlurmAllocation(NamedTuple):
    id: str
    state: str
    partition: str
    reason: str
    name: str

    @property
    def is_finished(self) -> bool:
        """Slurm keeps a finished job in its list for some minutes, and it cannot be removed from there."""
        return self.state in _ENDED

    @property
    def listed(self) -> Listed:
        """A job that is COMPLETING has not ended, because its node uses that time to hand over its jobs."""
        reason = "" if self.reason in ("", "None") else f" ({self.reason})"
        message = f"Slurm job {self.id} is {self.state}{reason}"
        if self.is_finished:
            return Listed(Presence.ENDED, message, is_providers_doing=self.state in _ENDED_BY_SLURM)
        if self.state not in _QUEUED:
            return Listed(Presence.RUNNING, message)
        if "," not in self.partition and _NEVER_STARTS.fullmatch(self.reason):  # another partition may accept it
            return Listed(Presence.ENDED, f"Slurm job {self.id} can never start{reason}", is_providers_doing=True)
        return Listed(Presence.QUEUED, message, may_be_stuck=not _PASSES.fullmatch(self.reason))


def parse_squeue(text: str) -> dict[str, SlurmAllocation]:
    """The jobs by name. Of several with one name, an unfinished one is returned."""
    rows = (line.split("|", len(SlurmAllocation._fields) - 1) for line in text.splitlines())
    jobs = [SlurmAllocation(*row) for row in rows if len(row) == len(SlurmAllocation._fields)]
    return {job.name: job for job in sorted(jobs, key=lambda job: not job.is_finished)}
