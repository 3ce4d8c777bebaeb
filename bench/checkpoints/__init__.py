"""Measures what large checkpoints cost on slow links and small disks, in the lab. Needs root.

An unchanged program saves as Hugging Face's Trainer does (``tests/lab/trainers/rotating.py``), under ``p2pctl run``
with default settings. Every machine's downloads are limited. The reference, T, is the time that plain TCP takes for one
checkpoint in the same run. Bytes are counted on the hosts' interfaces, and disk use by their file systems.

Each row has a new lab of three hosts. The nodes' logs, the job's record and the output of ``run`` go to ``data/``.
The exit code is 1 if a figure misses its target. The targets' fixed parts weigh more at smaller sizes.

Usage: python -m bench.checkpoints [ROW...] [--megabytes N] [--megabits N] [--release COMMIT]
"""
