# The demo and the tests on the three systems. `.ci/run` has the other checks, which run on Linux only.
name: tests

on: [push, pull_request]

permissions:
  contents: read

jobs:
  tests:
    strategy:
      # A failure on one system should not hide the results of the others.
      fail-fast: false
      matrix:
        system: [ubuntu-latest, macos-latest, windows-latest]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 90
    defaults:
      run:
        shell: bash
    env:
      VENV_PYTHON: ${{ startsWith(matrix.system, 'windows') && '.venv/Scripts/python' || '.venv/bin/python' }}
    steps:
      - uses: actions/checkout@v7
        with:
          # Some tests run earlier releases, which they take from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
          # A patch release can change the bytecode, which the cache reads.
          check-latest: true
      - name: Install into a virtual environment
        run: |
          python -m venv .venv
          "$VENV_PYTHON" -m pip install -e ".[test]"
      - name: Run the demo
        run: |
          "$VENV_PYTHON" docs/examples/kill_and_resume.py
      # The integration tests need programs that a hosted runner lacks, such as PgBouncer and ffmpeg.
      - name: Run the tests
        run: >-
          "$VENV_PYTHON" -m pytest --without-integration -m "not long" -ra
          --numprocesses logical --dist loadfile --no-loadscope-reorder
