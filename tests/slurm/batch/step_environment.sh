#!/bin/bash
#SBATCH -N2 --ntasks-per-node=1
export COLOUR='dark red' SHAPE=round
mkdir .inner && cd .inner
srun -N1 -n1 -r1 sh -c '../tools/show COLOUR SHAPE; pwd'
srun -N1 -n1 --chdir=.. --export=ALL,SIZE=big tools/show COLOUR SIZE
srun -N1 -n1 --export=SHAPE ../tools/show COLOUR SHAPE
