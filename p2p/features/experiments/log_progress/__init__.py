"""Estimates a job's progress from the progress bars in its log.

`reader` reads the end of the log, `frames` parses the bars, and `estimate` chooses among them. The result is a guess,
so it is only displayed. It is kept in the leader's memory, apart from the progress that a job reports itself.
"""
