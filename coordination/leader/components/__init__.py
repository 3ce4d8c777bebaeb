"""The leader's work for jobs with components. docs/internals/components.md has the design.

admission.py    which copies may be placed, and which attempts must be released
following.py    which trees a follower gets, and how long they are kept for it
readiness.py    when a claimed attempt may start, and where the ports that it needs are
"""
