#!/bin/bash
#SBATCH --time=2 --signal=B:USR1@100
trap 'echo script got USR1; touch .signalled' USR1
srun sh -c 'tools/await .signalled; echo the task got no signal' &
wait
wait
