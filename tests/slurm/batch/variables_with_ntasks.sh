#!/bin/bash
#SBATCH -N1 -n3 -c2 --mem=300M
tools/allocation
