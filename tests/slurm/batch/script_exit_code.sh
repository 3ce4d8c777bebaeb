#!/bin/bash
#SBATCH -N2
echo failing
exit 7
