#!/bin/bash
#SBATCH -N2 --ntasks-per-node=1
srun sh -c 'trap "echo task $SLURM_PROCID got USR1; exit 0" USR1; tools/meet all 3; while :; do sleep 0.1; done' >.seen 2>/dev/null &
tools/meet all 3
kill -USR1 $!
wait $!
echo "exit $?"
sort .seen
