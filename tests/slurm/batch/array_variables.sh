#!/bin/bash
#SBATCH --array=1-5:2 -o member%a-of-J%A.out
tools/show SLURM_ARRAY_TASK_ID SLURM_ARRAY_TASK_COUNT SLURM_ARRAY_TASK_MIN SLURM_ARRAY_TASK_MAX SLURM_ARRAY_TASK_STEP
echo "J$SLURM_ARRAY_JOB_ID"
((SLURM_JOB_ID < 2 ** 32 && SLURM_ARRAY_JOB_ID < 2 ** 32)) && echo "the numbers fit 32 bits"
mkdir ".number-$SLURM_JOB_ID" && echo "the number is distinct"
