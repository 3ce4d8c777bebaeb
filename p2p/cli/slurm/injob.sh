# Runs before the script of a `p2pctl sbatch` job (prologue.py adds the rest), and derives Slurm's variables from
# the node's. Needs only a POSIX shell and coreutils.

# number ID: sets n to the job number, decoded from the first ten characters of the id (see job_numbers.py).
number() {
    left=$1 n=0 digits=0123456789abcdefghjkmnpqrstvwxyz
    while [ ${#left} -gt $((${#1} - 10)) ]; do
        rest=${left#?}
        before=${digits%%"${left%"$rest"}"*}
        n=$((n * 32 + ${#before})) left=$rest
    done
}

# copy FILE: copies standard input to standard output and to FILE. Exits only at the end of its input.
copy() {
    trap '' HUP INT QUIT TERM USR1 USR2
    [ -n "${P2P_SECRETS:-}" ] || exec tee -a -- "$1"
    p2p-mask | tee -a -- "$1"
}

# of_node FILE: the file name to use on a node other than the first.
of_node() {
    case $1 in /dev/*) echo "$1" ;; *) echo "$1.$SLURM_NODEID" ;; esac
}

# in_bash: sets up bash before the script runs. A login shell has read /etc/profile by then, which may reset PATH,
# and only login shells define the `module` function. Child shells skip this setup ($$).
in_bash() {
    cat >"$here/bash_env" <<END_OF_FILE
if [ \$\$ = $$ ]; then
    PATH='$programs':\$PATH BASH_ENV='${BASH_ENV-}'
    [ -z "\$BASH_ENV" ] || . "\$BASH_ENV"
    for init in "\$LMOD_PKG/init/bash" "\$MODULESHOME/init/bash" /etc/profile.d/lmod.sh /etc/profile.d/modules.sh; do
        [ "\$(type -t module)" = function ] || [ ! -r "\$init" ] || . "\$init"
    done
    unset init
fi
END_OF_FILE
    export BASH_ENV="$here/bash_env"
}

# warn SIGNAL SECONDS WHOM: after SECONDS, signals the script or its srun tasks, unless the job has finished.
warn() {
    trap : HUP INT QUIT TERM USR1 USR2 # these signals kill only its children, so that it exits cleanly with the job
    timeout --foreground -s KILL "$2" tail --pid=$$ -f /dev/null 2>/dev/null
    [ $? = 137 ] || return 0
    [ "$3" = script ] && kill -s "$1" $$ && return 0
    for step in "$here"/steps/*; do
        pid=${step##*/}
        grep -qs "P2P_JOB_ID=$P2P_JOB_ID" "/proc/$pid/environ" && kill -s "$1" "$pid"
    done
}

here=$P2P_JOB_DIR/slurm
mkdir -p "$here"
number "${P2P_ARRAY_ID:-$P2P_JOB_ID}"
SLURM_JOB_ID=$n
if [ -n "${P2P_ARRAY_ID:-}" ]; then
    export SLURM_ARRAY_JOB_ID="$n" SLURM_ARRAY_TASK_ID="$P2P_ARRAY_INDEX"
    SLURM_JOB_ID=$n$(printf %05d "$P2P_ARRAY_INDEX")
fi
[ "$P2P_ATTEMPT" = 1 ] || export SLURM_RESTART_COUNT=$((P2P_ATTEMPT - 1))
gpus=${CUDA_VISIBLE_DEVICES:-}
if [ -n "$gpus" ]; then
    commas=$(printf %s "$gpus" | tr -cd ,)
    export SLURM_GPUS_ON_NODE=$((${#commas} + 1)) SLURM_JOB_GPUS="${P2P_GPU_INDEXES:-$gpus}"
fi
export SLURM_JOB_ID SLURM_JOBID="$SLURM_JOB_ID" SLURM_JOB_USER="${P2P_USER:-$(id -un)}"
export SLURM_NODEID="${NODE_RANK:-0}" SLURM_PROCID="${NODE_RANK:-0}" SLURM_LOCALID=0
nodes=${P2P_GANG_NODES:-${NODE_RANK:+$MASTER_ADDR}}  # an older node provides only the first node's address
export SLURMD_NODENAME="$P2P_NODE_ID" SLURM_JOB_NODELIST="${nodes:-$P2P_NODE_ID}"
export SLURM_NODELIST="$SLURM_JOB_NODELIST" SLURM_TMPDIR="$P2P_JOB_DIR/tmp" SLURM_CLUSTER_NAME=p2p
export MASTER_ADDR="${MASTER_ADDR:-127.0.0.1}"
programs=$here
if [ "$SLURM_NNODES" -gt 1 ]; then  # in Slurm, commands outside srun run on the first node and see its hostname
    programs=$here/first:$here
    mkdir -p "$here/first"
    printf '#!/bin/sh\necho "$MASTER_ADDR"\n' >"$here/first/hostname"
    chmod 700 "$here/first/hostname"
fi
export PATH="$programs:$PATH"
mkdir -p "$SLURM_TMPDIR"
