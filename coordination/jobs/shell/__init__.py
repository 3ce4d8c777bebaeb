"""Keeps the value of a param from becoming shell code. Pure.

Start with `params`, which decides for each placeholder. `scripts` finds how a placeholder is quoted in a script, and
`coordination.jobs.values.shell_commands` finds the words of a command that a shell reads as code.
"""
