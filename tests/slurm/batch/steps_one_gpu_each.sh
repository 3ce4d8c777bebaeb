#!/bin/bash
#SBATCH -N2 --ntasks-per-node=2 --gres=gpu:2
echo "first node: $SLURMD_NODENAME"
for _ in 1 2 3 4; do
    srun -N1 -n1 --gres=gpu:1 --exclusive sh -c 'tools/meet all 4; tools/gpus' >>.seen &
done
wait
grep "$SLURMD_NODENAME:" .seen | sort
grep -v "$SLURMD_NODENAME:" .seen | sort
