#!/bin/sh
# `srun` inside a `p2pctl sbatch` job. Every node runs the script, so this starts only the local node's tasks: as
# many as the job has here, or as the options specify.

on_first() { [ "$SLURM_NODEID" = 0 ]; }

# is_here NODES: whether this node is among them; the first one is known by its address too.
is_here() {
    case ",$1," in
        *",$SLURMD_NODENAME,"*) return 0 ;;
        *",$MASTER_ADDR,"*) on_first ;;
        *) return 1 ;;
    esac
}

# named PATTERN: expands a filename pattern, as sbatch does.
named() {
    left=$1 name=''
    while [ "$left" != "${left#*%}" ]; do
        name=$name${left%%[%]*} left=${left#*%}
        case $left in
            [jJ]*) name=$name$SLURM_JOB_ID ;;
            A*) name=$name${SLURM_ARRAY_JOB_ID:-$SLURM_JOB_ID} ;;
            a*) name=$name${SLURM_ARRAY_TASK_ID-} ;;
            N*) name=$name$SLURMD_NODENAME ;;
            n*) name=$name$SLURM_NODEID ;;
            t*) name=$name$SLURM_PROCID ;;
            u*) name=$name$SLURM_JOB_USER ;;
            x*) name=$name$SLURM_JOB_NAME ;;
            *) name=$name%; continue ;;
        esac
        left=${left#?}
    done
    printf %s "$name$left"
}

tasks='' nodes='' list='' out='' err=''
while [ $# -gt 0 ]; do
    option=$1
    case $option in
        --) shift; break ;;
        --*=*) value=${option#*=} name=${option%%=*} words=1 ;;
        --exclusive | --label | --unbuffered | --overlap | --exact | --verbose | --quiet | --overcommit | --no-kill | \
            --oversubscribe | --kill-on-bad-exit | --disable-status | --contiguous | --export-env | --preserve-env | \
            --spread-job | --pty | -l | -u | -v | -vv | -Q | -O | -s | -K | -K0 | -K1 | -k | -X) name='' words=1 ;;
        --*) value=${2-} name=$option words=2 ;;
        -?) value=${2-} name=$option words=2 ;;
        -*) value=${option#-?} name=${option%"$value"} words=1 ;;
        *) break ;;
    esac
    [ $# -ge $words ] || { echo "srun: $option needs a value" >&2; exit 1; }
    shift $words
    case $name in
        --ntasks | -n) tasks=$value ;;
        --ntasks-per-node | --tasks-per-node) tasks=$((value * SLURM_NNODES)) ;;
        --nodes | -N) nodes=${value%%-*} ;;
        --nodelist | -w) list=$value ;;
        --cpus-per-task | -c) export SLURM_CPUS_PER_TASK="$value" ;;
        --gpus-per-task) export SLURM_GPUS_PER_TASK="${value##*:}" ;;
        --chdir | -D) cd -- "$value" || exit 1 ;;
        --output | -o) out=$value ;;
        --error | -e) err=$value ;;
        --export)
            while [ -n "$value" ]; do
                case $value in *=*) word=${value%%,*}; case $word in *=*) export "$word" ;; esac ;; esac
                case $value in *,*) value=${value#*,} ;; *) value='' ;; esac
            done ;;
        --jobid) [ "$value" = "$SLURM_JOB_ID" ] || { echo "srun: --jobid: only the current job is supported" >&2; exit 1; } ;;
        --multi-prog | --container | --container-image) echo "srun: $name is not supported" >&2; exit 1 ;;
    esac
done
[ $# -gt 0 ] || { echo "srun: there is no command to run" >&2; exit 1; }

[ -z "$list" ] || nodes=$(echo "$list" | tr , '\n' | grep -c .)
: "${nodes:=$SLURM_NNODES}"
[ "$nodes" -le "$SLURM_NNODES" ] || nodes=$SLURM_NNODES
: "${tasks:=$((nodes * SLURM_NTASKS / SLURM_NNODES))}"
[ "$nodes" -le "$tasks" ] || nodes=$tasks
if [ "$SLURM_NNODES" -gt 1 ] && [ "$nodes" = 1 ] && [ "${1##*/}" = hostname ]; then
    # Scripts do this to get the first node's address, so all nodes must print the same.
    case ${list:-$MASTER_ADDR} in "$MASTER_ADDR" | "${SLURM_JOB_NODELIST%%,*}") echo "$MASTER_ADDR"; exit ;; esac
fi
if [ -n "$list" ]; then
    is_here "$list" || exit 0
    each=$((tasks / nodes)) first=0
else
    [ "$SLURM_NODEID" -lt "$nodes" ] || exit 0
    over=$((tasks % nodes))
    each=$((tasks / nodes + (SLURM_NODEID < over)))
    first=$((tasks / nodes * SLURM_NODEID + (SLURM_NODEID < over ? SLURM_NODEID : over)))
fi

here=$P2P_JOB_DIR/slurm
PATH=$(printf %s "$PATH" | sed "s|$here/first:||")  # tasks see their own node's hostname
export SLURM_STEP_ID=0 SLURM_NTASKS="$tasks" SLURM_NPROCS="$tasks"

# begin INDEX COMMAND: execs the task with this local index.
begin() {
    export SLURM_LOCALID="$1" SLURM_PROCID=$((first + $1))
    shift
    [ -z "${RANK:-}" ] || export RANK="$SLURM_PROCID" WORLD_SIZE="$tasks"
    if [ -n "${SLURM_GPUS_PER_TASK:-}" ] && [ "$each" -gt 1 ]; then
        from=$((SLURM_LOCALID * SLURM_GPUS_PER_TASK + 1))
        CUDA_VISIBLE_DEVICES=$(echo "$CUDA_VISIBLE_DEVICES" | cut -d, -f"$from-$((from + SLURM_GPUS_PER_TASK - 1))")
    fi
    [ -z "$out" ] || exec >"$(named "$out")" || exit 1
    if [ -n "$err" ]; then exec 2>"$(named "$err")" || exit 1; elif [ -n "$out" ]; then exec 2>&1; fi
    exec "$@"
}

if [ "$each" = 1 ]; then
    [ ! -d "$here/steps" ] || : >"$here/steps/$$"
    begin 0 "$@"
fi
pids='' code=0 index=0
trap 'kill $pids' TERM INT
while [ "$index" -lt "$each" ]; do
    begin "$index" "$@" &
    [ ! -d "$here/steps" ] || : >"$here/steps/$!"
    pids="$pids $!" index=$((index + 1))
done
for pid in $pids; do
    wait "$pid"
    its=$?
    while [ $its -gt 128 ] && kill -0 "$pid" 2>/dev/null; do wait "$pid"; its=$?; done  # wait was interrupted by a signal
    [ $its -le $code ] || code=$its
done
exit $code
