#!/bin/bash
#SBATCH --array=0,3,7%1
echo start >>order
sleep 0.2
echo end >>order
exit $((SLURM_ARRAY_TASK_ID == 3 ? 9 : 0))
