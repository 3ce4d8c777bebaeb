# The test replaces PROGRAMS, and adds the untrained model as rl/base.
kinds:
  rollout:
    service: true
    working_dir: rl
    env: &env {PATH: PROGRAMS, OMP_NUM_THREADS: 1, HF_HUB_OFFLINE: 1}
    requires: {cpus: 0.5}    # all services fit on the host that loses power
    command: [python, rollout.py, --seed, "{seed}"]
    params: {seed: 1}
    follow: {policies: best@last2}
    outputs: ["batches/*"]
    publish: rollouts
    keep: 200
    populate: {pending: 3, seed_param: seed}
  train:
    working_dir: rl
    env: *env
    command: [python, train.py]
    inputs: {batches: rollouts@new, previous: best@latest}
    outputs: [model]
    publish: best
    keep: 50
    populate: {after: {rollouts: 12}}
  endpoint:
    service: true
    working_dir: rl
    env: *env
    command: [python, serve.py, best/model]
    inputs: {best: best@latest}
    populate: {pending: 1}
