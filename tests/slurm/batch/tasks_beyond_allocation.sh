#!/bin/bash
#SBATCH -N1 -n2
for options in -n3 -N2 "-n1 --gres=gpu:1" "-n1 -w elsewhere"; do
    srun $options echo ran || echo "$options: rejected"
done
