"""``p2pctl``, the command-line client. It sends requests to any node of a cluster and prints the responses.

Start with `main` (entry point), `app` (the command table and exit codes), `lazy` (imports a command's module on demand)
and `call` (shared options). `direct` runs the everyday commands without typer, from the options that they have
`declared`. `client` sends the HTTP requests, and `output` formats the results.

The commands are in `submit`, `run`, `fetch`, `jobs`, `access`, `fleet`, `doctor` and `top`, and those about nodes,
files and the cluster in `commands`. A feature's commands are in its folder under `p2p.features`.

To add a command, decorate a function that takes an `Invocation` with `@command`, in a module that has an ``app``, and
add an entry to the table in `app`, under a noun.
"""
