"""A self-play pipeline whose steps are ordinary jobs of the orchestrator.

    play         MCTS against itself; publishes its games to the store      (many small jobs, any node)
       |
       v  store  the newest game files of each game, bounded, shared by the jobs of one machine
       |
    evaluate     the newest opening book plus MCTS against plain MCTS       (the "gauntlet")
    tournament   a round robin of named players, rated by maximum likelihood
    train        a network learns by playing against itself: see `examples.learner`

The first three steps learn only a table of the opening moves with which long searches won (`book`). It is readable and
takes milliseconds to build, yet it helps: after 400 games at 1000 simulations per move, a player with 50 or 200
simulations gains 80 to 100 Elo from it, in both Connect Four and Hex (800 games, ± 25).

This package does not import the orchestrator. A step is a program that reads flags and writes `progress.json` and
`result.json` to `$P2P_JOB_DIR` (a temporary directory outside a job). Its exit codes are:

    0    success; `result.json` has been written
    2    invalid flag, bad file or missing package, explained in one line on stderr
    143  stopped by SIGTERM; `progress.json` counts the games so far; a retry starts over, except that `train` resumes

Start reading at `play`, then `evaluate`. The rules come from OpenSpiel, which is imported only when a game starts.
"""
