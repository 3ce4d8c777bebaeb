"""The Bash scripts of a Slurm pool: the batch script of an allocation, and the frame of a call on the login host."""

from __future__ import annotations

import math
import shlex

from coordination.pools.records import MachinePool
from p2p.features.pools.providers.slurm_options import SlurmOptions

START, END = "--- p2p output ---", "--- p2p end ---"

# Every imitation of a Slurm command is a short script that calls p2pctl (`p2p.features.slurm.commands.install`).
_REAL_SLURM = """\
slurm() {
  local program skipped= IFS=$'\\n'
  for program in $(type -aP "$1"); do
    case $(head -c 4096 "$program" 2> /dev/null | tr -d '\\0') in
      '#!'*p2pctl*) skipped=" ($program is p2pctl's imitation)" ;;
      *) "$program" "${@:2}"; return ;;
    esac
  done
  echo "Slurm's $1 is not in the PATH on $HOSTNAME$skipped; set the pool's option ssh or login_setup" >&2
  return 127
}"""

# Such variables would change the request, hide jobs from squeue, or spare them from scancel.
_FORGET_DEFAULTS = """\
for variable in ${!SLURM_@} ${!SBATCH_@} ${!SQUEUE_@} ${!SCANCEL_@}; do
  case $variable in SLURM_CONF | SLURM_CONF_SERVER | SLURM_JWT) ;; *) unset "$variable" ;; esac
done"""

# Slurm sets SLURM_JOB_END_TIME since 23.02. A site may grant less time than was requested.
_READ_END = """\
unset ${!SQUEUE_@}
p2p_end=${SLURM_JOB_END_TIME:-$(SLURM_TIME_FORMAT=%s slurm squeue --noheader --jobs="$SLURM_JOB_ID" --format=%e)}
if ! [[ $p2p_end =~ ^[1-9][0-9]*$ ]]; then
  p2p_end=${p2p_wall:+$(($(date +%s) - SECONDS + p2p_wall))}
  echo "Slurm did not report the end of this allocation; assuming ${p2p_end:-that it has none}" >&2
fi"""

_READ_ALLOCATION = """\
p2p_memory=${SLURM_MEM_PER_NODE:-$((${SLURM_MEM_PER_CPU:-0} * SLURM_CPUS_ON_NODE))}
[ "$p2p_memory" != 0 ] || p2p_memory=$((${SLURM_MEM_PER_GPU:-0} * ${SLURM_GPUS_ON_NODE:-0}))
p2p_options=(--foreground --cpus "$SLURM_CPUS_ON_NODE" --gpus "$p2p_gpus")
[ "$p2p_memory" = 0 ] || p2p_options+=(--memory-mb "$p2p_memory")
[ -z "$p2p_end" ] || p2p_options+=(--set "work.ends_at=$p2p_end")"""

_READ_GPUS = """\
p2p_gpus=$CUDA_VISIBLE_DEVICES
case $p2p_gpus in '' | NoDevFiles)
  echo "Slurm did not set CUDA_VISIBLE_DEVICES, so the GPUs of this allocation are unknown" >&2
  exit 1
esac"""

_FORGET_ALLOCATION = "unset ${!SLURM_@} ${!SLURMD_@} ${!SBATCH_@} ${!SRUN_@} ${!SALLOC_@}"


def batch_script(name: str, pool: MachinePool, options: SlurmOptions, join_command: str) -> str:
    """It is a login shell, which defines ``module``. Only its owner and Slurm's administrators can read it."""
    wall_seconds = math.floor(pool.wall_seconds) if pool.wall_seconds else ""
    lines = [
        "#!/bin/bash -l",
        _REAL_SLURM,
        f"p2p_wall={wall_seconds}",
        _READ_END,
        _READ_GPUS if pool.resources.gpus else "p2p_gpus=",
        _READ_ALLOCATION,
        *_setup(options.setup, "setup"),
        f"p2p_folder=$(set -u; echo {folder(options.folder)}) || exit",
        f'p2p_options+=(--folder "$p2p_folder" --set work.notice_seconds={options.grace_seconds:g})',
        _FORGET_ALLOCATION,
        _exec_without_arguments(join_command),
    ]
    return "\n".join(lines) + "\n"


def _exec_without_arguments(join_command: str) -> str:
    """Runs the command's ``sh -c`` in this shell, because other users can read a program's arguments."""
    return (
        f'sh() {{ unset -f sh; p2p_program=$2; shift 3; eval "$p2p_program"; }}\n{join_command} "${{p2p_options[@]}}"'
    )


def call(body: str, options: SlurmOptions) -> str:
    """Frames `body`, which may use ``slurm COMMAND`` and ``$outputs``. Its output is between `START` and `END`.

    Bash reads the script from its standard input. The braces make it read everything before it runs anything.
    """
    lines = [
        "{",
        *_setup(options.login_setup, "login_setup"),
        _REAL_SLURM,
        _FORGET_DEFAULTS,
        "set -eu",
        "cd ~ 2> /dev/null || cd /",
        f"outputs={folder(options.output_folder)}",
        f"printf '\\n%s\\n' '{START}'",
        body,
        f"printf '\\n%s\\n' '{END}'",
        "} < /dev/null",
    ]
    return "\n".join(lines) + "\n"


def folder(path: str) -> str:
    """Quotes a path so that Bash expands only its variables and a leading ``~``."""
    return f'"$HOME{path[1:]}"' if path.partition("/")[0] == "~" else f'"{path}"'


def _setup(lines: list[str], option: str) -> list[str]:
    """The first command that fails ends the script."""
    if not lines:
        return []
    report = f'echo "the option {option} failed with exit code $?" >&2'
    return [f"trap '{report}' EXIT", "set -e", f"eval {shlex.quote(chr(10).join(lines))}", "set +eu", "trap - EXIT"]
