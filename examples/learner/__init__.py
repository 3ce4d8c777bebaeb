"""An AlphaZero-style player that improves by self-play, using a small network and a tree search that it guides.

    search     searches hundreds of games in one batch, guided by the network
       |
       v
    selfplay   plays a batch of games, and records each position with the search's policy and value
       |
       v
    training   trains the network to predict the search's results and the winner
       |
       v
    judging    measures the network on solved positions and in matches against earlier versions

To add a game, write a module like `connect_four` (`game` defines the interface). To add a model, follow `network`.

``python -m examples.learner train`` runs the training as one job (`train`), and does not need the orchestrator.
``python -m examples.learner plan`` splits it into many jobs (`plan`), whose steps are in `iteration`.
``config/jobs.yaml`` runs it without an end, as four kinds that do not wait for each other (`fleet`).
"""
