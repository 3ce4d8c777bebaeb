#!/bin/bash
#SBATCH --nodes=2
tools/allocation
tools/show RANK LOCAL_RANK WORLD_SIZE
