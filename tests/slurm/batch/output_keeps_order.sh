#!/bin/bash
echo one
echo two >&2
srun echo three
echo four >&2
srun sh -c 'echo five >&2'
printf 'six'
