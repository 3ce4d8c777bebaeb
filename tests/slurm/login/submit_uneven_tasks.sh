sbatch -Q -W -N2 -n3 --wrap 'tools/allocation; srun tools/place | sort'
