"""The leader's part of `coordination.queue.versions`.

`trimming` derives each name's `keep` from the definition, and applies it. `live_files` serves the jobs that
follow names or publish while they run.
"""
