"""The leader's part of `coordination.queue.versions`.

`wanted_rules` derives each name's `keep` from the definition, and `trimming` applies it. `live_files` serves the jobs
that follow names or publish while they run.
"""
