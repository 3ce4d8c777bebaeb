# The cluster's job kinds, and the jobs that the populator submits automatically.
# After an edit, run `p2pctl jobs apply config/jobs.yaml`; docs/operating/self-play.md has the details.
# A job that names a kind inherits its command and defaults, and can override them. `{name}` in a command is replaced by
# the job's param. RINGRIFT_<KIND>_TIMEOUT (7200 or 2h) in the node's environment overrides a kind's timeout,
# unless the file was applied. RINGRIFT_SELFPLAY_TIMEOUT also applies to hex5-selfplay, and likewise for the others.
# A kind may also have `no_retry_exit_codes: [2, 64-78]` and `preemptible: false`. Recurring jobs have their own
# section, which docs/guides/schedules.md describes:
#
#   schedules:
#     nightly-evaluation: {cron: "30 3 * * *", timezone: Europe/Berlin, job: {kind: evaluation}}

kinds:
  # These four kinds learn to play Hex on a 5x5 board. They need the extra `examples`: run `scripts/setup examples`.
  # A later step has a higher priority, so it gets the next free core. The priorities are less than 20 apart, so no
  # player is preempted.
  hex5-selfplay:
    description: play games with the best network
    command: [p2p-python, -m, examples.learner.fleet, selfplay, --games, "{games}", --simulations, "{simulations}",
              --seed, "{seed}"]
    params: {games: 1000, simulations: 100, seed: 1}
    inputs: {best: hex5-best@latest}
    outputs: [games.npz]
    publish: hex5-games
    publish_if: has_outputs
    keep: 40
    priority: 75
    timeout_seconds: 7200
    requires: {cpus: 1, memory_mb: 256}
    populate: {pending: 12, seed_param: seed}    # raise `pending` if the cluster has more cores

  hex5-training:
    description: train the network on the newest games
    command: [p2p-python, -m, examples.learner.fleet, training, --steps, "{steps}", --seed, "{seed}"]
    params: {steps: 25, seed: 1}
    inputs: {games: hex5-games@last20, previous: hex5-network@latest}
    outputs: [network.npz]
    publish: hex5-network
    keep: 10
    priority: 80
    timeout_seconds: 86400
    requires: {cpus: 1, memory_mb: 512}
    populate: {after: {hex5-games: 2}, seed_param: seed}

  hex5-evaluation:
    description: a gauntlet that promotes the newest network if it beats the best
    command: [p2p-python, -m, examples.learner.fleet, evaluation, --games, "{games}", --simulations, "{simulations}",
              --seed, "{seed}"]
    params: {games: 500, simulations: 16, seed: 1}
    inputs: {candidate: hex5-network@latest, best: hex5-best@latest}
    outputs: [network.npz]
    publish: hex5-best
    publish_if: {win_rate: 0.53}
    keep: 50
    priority: 85
    timeout_seconds: 3600
    requires: {cpus: 1, memory_mb: 256}
    populate: {after: {hex5-network: 1}, seed_param: seed}

  hex5-tournament:
    description: rate the best network against earlier ones; the untrained network has 0 Elo
    command: [p2p-python, -m, examples.learner.fleet, tournament, --games, "{games}", --simulations, "{simulations}",
              --seed, "{seed}"]
    params: {games: 500, simulations: 16, seed: 1}
    inputs: {best: hex5-best@latest, previous: hex5-ratings@latest}
    outputs: [ladder]
    publish: hex5-ratings
    keep: 10
    priority: 90
    timeout_seconds: 3600
    requires: {cpus: 1, memory_mb: 256}
    populate: {after: {hex5-best: 1}, seed_param: seed}

  # Templates for the jobs that users submit. They publish nothing.
  training:
    description: train a model with the given command, preferably on a high-memory node
    priority: 100
    timeout_seconds: 86400
    requires: {cpus: 1, memory_mb: 2048}
    prefer: memory                # the nodes with the most memory first
    grace_seconds: 120            # time to write a checkpoint after SIGTERM
    preemptible: false            # preemption would lose hours of work

  evaluation:
    description: a gauntlet of the newest player against plain search
    aliases: [gauntlet]
    command: [python, -m, examples.selfplay, evaluate, --game, "{game}", --games, "{games}",
              --simulations, "{simulations}", --seed, "{seed}"]
    params: {game: connect_four, games: 200, simulations: 50, seed: 1}
    priority: 85
    timeout_seconds: 3600
    requires: {cpus: 1, memory_mb: 256}

  tournament:
    description: a round robin with Elo
    command: [python, -m, examples.selfplay, tournament, --game, "{game}", --players, "{players}",
              --rounds, "{rounds}", --seed, "{seed}"]
    params: {game: connect_four, players: "random,mcts25,mcts100,mcts400,book100", rounds: 10, seed: 1}
    priority: 80
    timeout_seconds: 3600
    requires: {cpus: 1, memory_mb: 256}

  selfplay:
    description: play games by tree search and keep them
    command: [python, -m, examples.selfplay, play, --game, "{game}", --games, "{games}",
              --simulations, "{simulations}", --seed, "{seed}"]
    params: {game: connect_four, games: 10, simulations: 4000, seed: 1}
    priority: 75
    timeout_seconds: 7200
    requires: {cpus: 1, memory_mb: 256}
    prefer: gpus                  # GPU nodes first, if there are any

  command:
    description: any command line
    priority: 50
