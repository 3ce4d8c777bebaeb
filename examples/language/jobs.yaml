kinds:
  rollout:
    service: true    # stays loaded
    working_dir: rl
    environment: requirements.txt
    requires: {cpus: 0.1}
    command: [python, rollout.py, --seed, "{seed}"]    # loads the newest of policies/, and writes batches/N.jsonl
    params: {seed: 1}
    follow: {policies: "best-{run}@last2"}
    outputs: ["batches/*"]
    publish: "rollouts-{run}"
    keep: 200
    populate: {pending: 6, seed_param: seed, vary: {run: [a, b]}}
  train:
    working_dir: rl
    environment: requirements.txt
    requires: {cpus: 0.5}
    command: [python, train.py, --lr, "{lr}"]
    inputs: {batches: "rollouts-{run}@new", previous: "best-{run}@latest"}
    outputs: [model]
    metrics: {reward: 'reward=(\S+)'}
    publish: "best-{run}"
    keep: 5
    populate: {after: {"rollouts-{run}": 8}, vary: [{run: a, lr: 0.1}, {run: b, lr: 0.2}]}
  endpoint:
    service: true
    working_dir: rl
    environment: requirements.txt
    requires: {cpus: 0.1}
    command: [python, serve.py, best/model]
    inputs: {best: best-a@latest}
    populate: {pending: 1}
