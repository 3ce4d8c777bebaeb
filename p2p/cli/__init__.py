"""``p2pctl``, the command line of a cluster: it sends a person's orders to any of the nodes and shows the responses.
The nodes decide what is done.

In reading order: `main` (command line -> exit code), `app` (the table of orders: the module and the help of each),
`lazy` (imports an order's module when the order is called), `call` (the flags that all orders share, and how a response
is printed), `orders_*` (the orders: their flags and requests), `show*` (responses -> lines and tables), `terminal`
(tables -> the terminal: colours, widths, no control characters), `client` (one HTTP request).

Used by several orders: `ids` (the beginning of an id -> the full id), `pages` (a list that may be longer than memory),
`submission` and `jobs_file` (flags, or a file, -> jobs), `working_folder` and `jobs_folders` (the folders that travel
with them), `follow` and `sinks` (a job's output until its end), `outcome`
(how a job ended -> an exit code), `units` (``16G``, ``1h30m``), `complete` (completion in the shell), `param_types`
(converts arguments without pydantic, for a fast start) and `recover` (works on the data of a stopped node).

To add an order: write a function of a `Call` under `@order` in a module with an ``app``, and add a line to
`app.COMMANDS`.

Exit codes: 0 done; 1 refused or failed, nothing was changed; 2 the command line or a setting is wrong; 3 no node could
be reached; 4 the outcome is unknown: it may have been done; 130 interrupted. ``wait`` and ``submit --wait`` end with
the job's own code (`outcome`).
"""
