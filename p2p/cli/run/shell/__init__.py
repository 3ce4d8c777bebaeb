"""Gives a job what its command would have in the user's shell.

**A variable or an ignored file that the code or the command names either reaches the job, or the user has chosen to
leave it out.** Credentials, caches and the variables that describe this machine are the exceptions. Finding the names
is a guess. A wrong one passes a harmless variable or asks a needless question, and never uploads a file unasked.

`scanning` reads the code, in which `mentions` finds the names. `variables` and `ignored` compare them with the shell
and the project, and `question` asks about the rest. `p2p.cli.run.missing_settings` calls them in turn.
`piped_input` is about standard input.
"""
