# An inventory for `p2pctl fleet` that shows every key. Copy it to config/hosts.yaml and keep what you need: a name and
# an address per host are enough. Unknown keys are errors, and labels are literal text. See docs/operating/fleet.md.
# A test checks this file against the code.

token_file: token                 # relative to this file; `up` creates it with mode 0600. Do not commit it
# tls: true                       # a CA of its own, not the token's; default: true for a new cluster, else unchanged
tls_dir: tls                      # that CA, relative to this file; `up` creates it. Do not commit it; ca.key stays here
known_hosts: ~/.ssh/known_hosts   # this value includes ssh's other default files. Unknown hosts are rejected
# ssh_config: ~/.ssh/config       # your HostName, Port, User, IdentityFile, ProxyJump and so on apply too

# The config/cluster.yaml of every host (see config/cluster.example.yaml). Fleet sets these itself: node_id, port,
# advertise, peers, the directories, the token and, unless you name your own, the TLS files.
settings:
  cluster:
    voter_target: 3               # five survive the loss of two
  populator:
    enabled: false                # the default for a fleet; true: submit the jobs of config/jobs.yaml automatically

# Defaults for every host. env, labels, resources and settings are merged key by key.
defaults:
  user: ubuntu                    # default: as in ~/.ssh/config, or else your login name
  # key: ~/.ssh/id_ed25519        # use only this key; default: the agent's keys and ~/.ssh/id_*
  # port: 22                      # the ssh port
  p2p_port: 8770                  # the node's port, and the only one that hosts must reach on each other
  dir: p2p-fleet                  # installation directory, relative to the home directory
  # data_dir: /mnt/big/p2p        # queue, journal, job folders; default: DIR/data/NODE_ID
  # python: python3.12            # default: the first Python 3.11 or newer on PATH, or else one that uv installs
  reuse_packages: false           # true: `python` already has the dependencies; install only this project, offline
  extras: []                      # [examples] for the learning loop of config/jobs.yaml
  service: auto                   # systemd or nohup (with a restart script); auto prefers systemd
  unit: p2p-orchestrator          # name of the systemd unit
  env:                            # environment of the node and its jobs; stored in config/env with mode 0600
    HF_HOME: /mnt/cache/huggingface

hosts:
  box-1: 203.0.113.11             # short form: the node's id and its address
  box-2: 203.0.113.12
  box-3:
    address: 203.0.113.13         # ssh address; default: the name, which may be a host in ~/.ssh/config
    advertise: 10.0.0.13:8770     # address for other nodes, if it differs; none: outbound-only
    priority: 10                  # the highest is preferred as leader
  gpu-1:
    address: 203.0.113.21         # 203.0.113.21:40022 also sets the port
    port: 40022                   # a mapped ssh port, as rented containers have
    advertise: 203.0.113.21:40770 # and the mapped port of 8770
    voter: false                  # never votes; true: requests a vote; default: automatic
    spot: true                    # a short-lived machine; other hosts are preferred for votes and files
    labels: {zone: eu, tier: spot}
  box-nat:
    node_id: home-box             # default: the name
    advertise: none               # behind NAT: only outbound connections
    worker: true                  # false: runs no jobs
    resources: {memory_mb: 32000} # overrides detection: cpus, memory_mb (or 32G), disk_mb, only_gpus: [2, 3]
    settings:                     # additions to this host's cluster.yaml
      work: {max_jobs: 4}
