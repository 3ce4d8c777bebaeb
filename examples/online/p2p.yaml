name: online
param: {game: connect_four, games: 6000, seed: 1}
no-cwd: true # the programs come with the nodes, so nothing is uploaded
cpus: 0.5 # each side waits for the other part of the time
components:
  learner:
    command: p2p-python -m examples.online.learn --game {game} --games {games} --seed {seed}
    output: [models, replay]
    follow: {games: players}
  players:
    command: exec p2p-python -m examples.online.play --player {array_index} --players $P2P_ARRAY_SIZE
    count: 3
    follow: {models: learner}
