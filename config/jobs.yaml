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
#
# A training loop repeats the same jobs, and each iteration starts from the state of the previous one. Uncomment this one
# to train a connect-four player until either `until` value is reached:
#
# loops:
#   connect-four:
#     until: {iteration: 100, accuracy: 0.95}
#     jobs:
#       - kind: selfplay
#         array: 1-4
#         command: [p2p-python, -m, examples.learner, play, --state, state, --part, "{array_index}"]
#         requires: {cpus: 1, memory_mb: 512}
#         max_attempts: 10
#       - kind: training
#         depends_on: ["#0"]
#         command: [p2p-python, -m, examples.learner, improve, --state, state]
#         requires: {cpus: 1, memory_mb: 512}
#         max_attempts: 10

kinds:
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
    populate:
      pending: 2
      every_seconds: 60
      vary: {game: [connect_four, hex5], simulations: [50, 200]}
      seed_param: seed

  tournament:
    description: a round robin with Elo
    command: [python, -m, examples.selfplay, tournament, --game, "{game}", --players, "{players}",
              --rounds, "{rounds}", --seed, "{seed}"]
    params: {game: connect_four, players: "random,mcts25,mcts100,mcts400,book100", rounds: 10, seed: 1}
    priority: 80
    timeout_seconds: 3600
    requires: {cpus: 1, memory_mb: 256}
    populate:
      pending: 2
      every_seconds: 120
      vary: {game: [connect_four, hex5]}
      seed_param: seed

  selfplay:
    description: play games by tree search and keep them
    command: [python, -m, examples.selfplay, play, --game, "{game}", --games, "{games}",
              --simulations, "{simulations}", --seed, "{seed}"]
    params: {game: connect_four, games: 10, simulations: 4000, seed: 1}
    priority: 75
    timeout_seconds: 7200
    requires: {cpus: 1, memory_mb: 256}
    prefer: gpus                  # GPU nodes first, if there are any
    populate:
      pending: 8
      vary: {game: [connect_four, hex5]}
      seed_param: seed

  command:
    description: any command line
    priority: 50
