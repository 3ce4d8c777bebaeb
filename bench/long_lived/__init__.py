"""Measures long-lived workers on three hosts of the lab, beside the same loop on Ray actors.

- `rate`: batches per hour after the start, without a trainer. Each host has one worker, whose imports take 4 s of CPU
  time, and each batch 0.5 s. The references are plain processes, and a job for each batch.
- `delivery`: the time until six workers have read a model of 350 MB. Every host downloads at 100 Mbit/s.
- `endpoint`: the requests that fail during 20 promotions and a roll-back. Four clients connect for each request.
- `loop`: three workers, and a training after eight batches. Then the leader's host, or that of Ray's head, loses power.

Except in `rate`, the programs sleep instead of computing, as if a GPU did their work. `programs` has them, `systems`
runs them, and `__main__` derives each figure from their events, in the same way for all systems.

Exits with 1 if a target is missed. Needs root, and an idle machine.

Usage: python -m bench.long_lived [rate] [delivery] [endpoint] [loop] [--only fleet|ray]
"""
