# The cluster's job kinds, and the jobs that the populator submits automatically.
# After an edit, run `p2pctl jobs apply config/jobs.yaml`; docs/operating/self-play.md has the details.
# A job that names a kind inherits its command and defaults, and can override them. `{name}` in a command is replaced by
# the job's param. RINGRIFT_<KIND>_TIMEOUT (7200 or 2h) in the node's environment overrides a kind's timeout,
# unless the file was applied.
# A kind may also have `no_retry_exit_codes: [2, 64-78]` and `preemptible: false`. Recurring jobs have their own
# section, which docs/guides/schedules.md describes:
#
#   schedules:
#     nightly-evaluation: {cron: "30 3 * * *", timezone: Europe/Berlin, job: {kind: evaluation}}

kinds:
  # These four kinds learn to play Hex on a 5x5 board. They need the extra `examples`: run `scripts/setup examples`.
  # They also lend their defaults to your own programs, as in `p2pctl submit --kind training -- python train.py`. Such a
  # job gets none of the example's inputs and outputs, and publishes nothing.
  selfplay:
    description: play games with the best network
    command: [p2p-python, -m, examples.learner.fleet, selfplay, --game, "{game}", --games, "{games}",
              --simulations, "{simulations}", --seed, "{seed}"]
    params: {game: hex5, games: 1000, simulations: 100, seed: 1}
    inputs: {best: "{game}-best@latest"}
    outputs: [games.npz]
    publish: "{game}-games"
    publish_if: has_outputs
    keep: 40
    priority: 75
    timeout_seconds: 7200
    requires: {cpus: 1, memory_mb: 256}
    prefer: gpus                  # GPU nodes first, if there are any
    populate: {pending: 12, seed_param: seed, vary: {game: [hex5]}}    # raise `pending` if the cluster has more cores

  training:
    description: train the network on the newest games, preferably on a high-memory node
    command: [p2p-python, -m, examples.learner.fleet, training, --game, "{game}", --steps, "{steps}", --seed, "{seed}"]
    params: {game: hex5, steps: 25, seed: 1}
    inputs: {games: "{game}-games@last20", previous: "{game}-network@latest"}
    outputs: [network.npz]
    publish: "{game}-network"
    keep: 10
    priority: 100
    timeout_seconds: 86400
    requires: {cpus: 1, memory_mb: 2048}    # the example itself needs only 512
    prefer: memory                # the nodes with the most memory first
    grace_seconds: 120            # time to write a checkpoint after SIGTERM
    preemptible: false            # preemption would lose hours of work
    populate: {after: {"{game}-games": 2}, seed_param: seed, vary: {game: [hex5]}}

  evaluation:
    description: a gauntlet that promotes the newest network if it beats the best
    aliases: [gauntlet]
    command: [p2p-python, -m, examples.learner.fleet, evaluation, --game, "{game}", --games, "{games}",
              --simulations, "{simulations}", --seed, "{seed}"]
    params: {game: hex5, games: 500, simulations: 16, seed: 1}
    inputs: {candidate: "{game}-network@latest", best: "{game}-best@latest"}
    outputs: [network.npz]
    publish: "{game}-best"
    publish_if: {win_rate: 0.53}
    keep: 50
    priority: 85
    timeout_seconds: 3600
    requires: {cpus: 1, memory_mb: 256}
    populate: {after: {"{game}-network": 1}, seed_param: seed, vary: {game: [hex5]}}

  tournament:
    description: rate the best network against earlier ones; the untrained network has 0 Elo
    command: [p2p-python, -m, examples.learner.fleet, tournament, --game, "{game}", --games, "{games}",
              --simulations, "{simulations}", --seed, "{seed}"]
    params: {game: hex5, games: 500, simulations: 16, seed: 1}
    inputs: {best: "{game}-best@latest", previous: "{game}-ratings@latest"}
    outputs: [ladder]
    publish: "{game}-ratings"
    keep: 10
    priority: 80
    timeout_seconds: 3600
    requires: {cpus: 1, memory_mb: 256}
    populate: {after: {"{game}-best": 1}, seed_param: seed, vary: {game: [hex5]}}

  command:
    description: any command line
    priority: 50
