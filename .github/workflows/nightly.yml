name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  campaigns:
    strategy:
      fail-fast: false
      matrix:
        part: # the parts of tests/tiers.py
          - variants
          - runbooks
          - simulation
          - year
          - properties
          - crashes
          - learning
          - pools
          - interfaces
          - libraries
          - faults
          - versions
          - windows
          - slurm
          - kubernetes
          - cpython
          - qemu
          - hosts
          - churn
          - unattended
          - small-disks
          - far-apart
          - power-cuts
          - trainers
          - components
          - workloads
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          init-shell: none
      - name: Allow user namespaces, which Ubuntu also restricts in a privileged container
        run: sudo sysctl --write kernel.apparmor_restrict_unprivileged_userns=0
      - name: Free disk space, of which GitHub promises only 14 GB
        run: |
          sudo rm -rf /usr/local/lib/android /usr/local/.ghcup /usr/share/dotnet /opt/hostedtoolcache/CodeQL
          df -h /
      - run: .ci/in-container bash .ci/nightly "$PART"
        env:
          PART: ${{ matrix.part }}
