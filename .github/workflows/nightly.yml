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
          - simulation
          - properties
          - crashes
          - pools
          - interfaces
          - libraries
          - faults
          - versions
          - slurm
          - kubernetes
          - cpython
          - qemu
          - churn
          - power-cuts
          - trainers
          - components
          - workloads
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container: # as in ci.yml
      image: python:3.11-bookworm
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: bash .ci/nightly ${{ matrix.part }}
