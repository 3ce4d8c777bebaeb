"""``p2pctl``, the command-line client. It sends requests to any node of a cluster and prints the responses.

Start with `main` (entry point), `app` (the command table and exit codes), `lazy` (imports a command's module on demand)
and `call` (shared options). `commands` and `slurm` define the commands, `output` formats their results, and `client`
sends the HTTP requests.

To add a command, decorate a function that takes a `Call` with `@command`, in a module that has an ``app``, and add an
entry to the table in `app`, under a noun.
"""
