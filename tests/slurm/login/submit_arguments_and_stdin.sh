printf '#!/bin/sh\n#SBATCH -J inner -c2\nprintf "<%%s>" "$@"; echo; tools/show SLURM_JOB_NAME SLURM_CPUS_PER_TASK\n' >.script
sbatch --wait -J outer .script 'two words' --flag '' | sed 's/job /job J/'
sbatch --wait --quiet -o piped.out <.script
