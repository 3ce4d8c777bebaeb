"""Finds attempts that hang.

`p2p.loops.hang_watch` drives it, and `coordination.leader.attempts.hangs` decides the response.

1. `output` recognizes progress in what a job prints, and `inquiry.ProgressRhythm` learns how long the job is usually
   silent.
2. During an unusual silence, `samples` reads the kernel's counters of every thread, and `activity` compares them
   with those from the time when the job made progress. Most silent jobs are cleared here, at little cost.
3. `probes` reads the stacks and waits of the others, where their `channels` lead, and whether their `memory` changes.
4. `verdict` says what is stuck, and whether anything could explain that.

`inquiry` keeps the state of these steps for one attempt. A false restart is much worse than a late one, so evidence
that is missing or ambiguous counts in the job's favour.
"""
