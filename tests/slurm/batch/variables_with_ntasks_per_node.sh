#!/bin/bash
#SBATCH --nodes=2 --ntasks-per-node=2 --mem-per-cpu=100
tools/allocation
