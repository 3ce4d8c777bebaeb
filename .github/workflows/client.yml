# Tests the client on the systems that ci.yml can only imitate. Nodes need Linux, so none runs here.
name: Client

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: client-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

defaults:
  run:
    shell: bash

jobs:
  client:
    strategy:
      fail-fast: false
      matrix:
        os: [macos-latest, windows-latest]
        python: ["3.11", "3.14"]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version: ${{ matrix.python }}
      - name: Install the package
        run: python -m pip install . pytest pytest-asyncio
      - name: Start it outside the checkout
        working-directory: ${{ runner.temp }}
        run: |
          p2pctl --version
          p2pctl run --help
          python -c 'from p2p import Client'
      - name: Test it, also with an appended log and a sparse upload # tests/conftest.py needs Linux
        run: >-
          python -m pytest --noconftest
          tests/cluster/client/test_this_platform.py
          tests/unit/config/test_json_text.py
          tests/unit/p2p/system/test_units.py
          tests/unit/p2p/client/test_fields.py
          tests/unit/p2p/transfer/fetching/test_results.py
