"""Node settings, parsers for hand-written YAML and JSON, and atomic writes of small files.

Job kinds are loaded by `coordination.jobs.kinds`.
"""
