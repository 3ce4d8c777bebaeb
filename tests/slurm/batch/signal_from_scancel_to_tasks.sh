#!/bin/bash
#SBATCH -N2 --ntasks-per-node=1
trap 'echo script got USR2' USR2
srun sh -c 'trap "echo task $SLURM_PROCID got USR2; exit 0" USR2; tools/meet all 3; while :; do sleep 0.1; done' >.seen 2>/dev/null &
tools/meet all 3
scancel --signal=USR2 "$SLURM_JOB_ID"
wait $!
echo "exit $?"
sort .seen
