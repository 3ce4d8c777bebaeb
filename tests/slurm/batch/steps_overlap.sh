#!/bin/bash
#SBATCH -N1 -n1
srun sh -c 'touch .started; tools/await .visited; echo first step' &
tools/await .started
srun --overlap echo second step
touch .visited
wait
