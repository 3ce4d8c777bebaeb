"""The differential test: the same scripts give the same results under Slurm and on a cluster of ours."""
