#!/bin/bash
#SBATCH -N2 --ntasks-per-node=1
srun --label sh -c 'echo out; echo err >&2' >.out 2>.err
sort .out .err
