"""Slurm's commands and batch scripts."""
