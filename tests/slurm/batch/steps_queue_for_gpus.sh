#!/bin/bash
#SBATCH -N1 -n2 --gres=gpu:1
for _ in 1 2; do
    srun -n1 --gres=gpu:1 --exact sh -c 'echo start >>order; sleep 0.5; echo end >>order' &
done
wait
