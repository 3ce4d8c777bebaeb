#!/bin/sh
# The subset of `scontrol` that scripts use inside a `p2pctl sbatch` job. The first node is listed by its address,
# because scripts use that entry to connect to it.
case "${1-} ${2-}" in
    'show hostname' | 'show hostnames')
        echo "${3:-$SLURM_JOB_NODELIST}" | tr , '\n' | sed "s|^${SLURM_JOB_NODELIST%%,*}\$|$MASTER_ADDR|" ;;
    'show job')
        printf 'JobId=%s JobName=%s\n   NodeList=%s\n   NumNodes=%s NumTasks=%s CPUs/Task=%s\n' "$SLURM_JOB_ID" \
            "$SLURM_JOB_NAME" "$SLURM_JOB_NODELIST" "$SLURM_NNODES" "$SLURM_NTASKS" "$SLURM_CPUS_PER_TASK"
        [ -z "${SLURM_GPUS_ON_NODE-}" ] || printf '   TresPerNode=gres:gpu:%s\n' "$SLURM_GPUS_ON_NODE"
        printf '   Command=%s\n   WorkDir=%s\n' "$(cat "$P2P_JOB_DIR/slurm/submitted")" "$SLURM_SUBMIT_DIR" ;;
    'requeue '*) exec p2pctl release "$2" ;;
    *) echo "scontrol: only show hostnames, show job and requeue are supported; see p2pctl job $P2P_JOB_ID" >&2; exit 1 ;;
esac
