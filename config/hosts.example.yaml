# The hosts of `p2pctl fleet`, every key explained. Copy it to config/hosts.yaml and keep what you need: two lines a host
# are enough. Unknown keys are errors that name the nearest right one; labels are text as written. A test keeps this file
# true. docs/how-to/fleet.md goes from five rented boxes to a cluster.

token_file: token                 # beside this file; `up` makes it, 0600. Do not commit it
tls: false                        # true: nodes speak TLS, with a CA of the cluster's own; for boxes on the internet
tls_dir: tls                      # that CA, beside this file; `up` makes it. Do not commit it; ca.key stays here
known_hosts: ~/.ssh/known_hosts   # this one, and ssh's others; another file counts alone. A host that is not there is refused
# ssh_config: ~/.ssh/config       # HostName, Port, User, IdentityFile, ProxyJump, … of your own count too

# config/cluster.yaml of every host, section by section (config/cluster.example.yaml has all settings). What fleet
# decides itself is not said here: node_id, port, advertise, peers, folders, the token, with `tls: true` its files.
settings:
  cluster:
    voter_target: 3               # five survive the loss of two
  populator:
    enabled: false                # the default for a fleet; true: config/jobs.yaml keeps the queue stocked

# What holds for every host that does not say otherwise. env, labels, resources and settings are merged key by key.
defaults:
  user: ubuntu                    # default: as in ~/.ssh/config, else who you are
  # key: ~/.ssh/id_ed25519        # this key alone; default: the agent's, and ~/.ssh/id_*
  # port: 22                      # ssh's
  p2p_port: 8770                  # the node's: the one port that the hosts must reach of each other
  dir: p2p-fleet                  # all that fleet puts there; relative to the home directory
  # data_dir: /mnt/big/p2p        # queue, journal, job folders; default: DIR/data/NODE_ID
  # python: python3.12            # default: the first Python 3.11 or newer on PATH
  reuse_packages: false           # true: `python` has all that is needed; this project alone is installed, without network
  extras: []                      # [examples] for the games of config/jobs.yaml
  service: auto                   # systemd where it runs, else nohup and a keeper; or one of the two
  unit: p2p-orchestrator          # the unit's name
  env:                            # of the node, and so of its jobs; config/env there, 0600
    HF_HOME: /mnt/cache/huggingface

hosts:
  box-1: 203.0.113.11             # a name (the node's id) and an address: enough
  box-2: 203.0.113.12
  box-3:
    address: 203.0.113.13         # what ssh dials; default: the name, which may be one of ~/.ssh/config
    advertise: 10.0.0.13:8770     # what the other nodes dial, where that is another; none: nobody can dial it
    priority: 10                  # the higher leads
  gpu-1:
    address: 203.0.113.21         # 203.0.113.21:40022 says the port as well
    port: 40022                   # a mapped ssh port, as rented containers have
    advertise: 203.0.113.21:40770 # and the mapped port of 8770
    voter: false                  # never votes; true: asks to; default: the autopilot decides
    spot: true                    # a short-lived machine; other hosts are preferred for votes and files
    labels: {zone: eu, tier: spot}
  box-nat:
    node_id: home-box             # default: the name
    advertise: none               # behind NAT: it dials the others
    worker: true                  # false: runs no jobs
    resources: {memory_mb: 32000} # instead of what is detected: cpus, memory_mb (or 32G), disk_mb, gpus
    settings:                     # of this host's cluster.yaml only
      work: {max_jobs: 4}
