name: CI

on:
  push:
    branches: [main] # other branches run as pull requests
  pull_request:
  schedule:
    - cron: "17 3 * * 1" # Mondays
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.event_name == 'push' && github.sha || github.ref }}
  cancel-in-progress: true # a push has a group of its own, so every commit on main is tested

env:
  UV_NO_CACHE: "1" # a cache would double the size of the environment
  # Pushes and pull requests use the small build of torch. Other runs use the CUDA build, which the tests of GPU code need.
  TORCH: ${{ (github.event_name == 'push' || github.event_name == 'pull_request') && 'cpu' || 'pypi' }}

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        include: # The integration tests cover the step `core`.
          - { step: lint }
          - { step: quick }
          - { step: kill }
          - { step: integration, parts: fine-tuning guide tutorials web-ui api scheduling }
          - { step: integration, parts: commands }
          - { step: integration, parts: deleting workflows assets }
          - { step: integration, parts: workers training reinforcement benchmarks }
          - { step: integration, parts: curation tokens model rest }
    # Debian has Chromium as a package. Ubuntu has it only as a snap, which cannot read the tests' folders.
    container: &debian
      image: python:3.14-slim-bookworm
      # The tests need a process that reaps orphans, and Ray needs shared memory.
      options: --init --shm-size 4g
      volumes:
        - /usr/local/lib/android:/unused/android
        - /usr/share/dotnet:/unused/dotnet
    steps:
      - &prepare
        name: Free disk space for torch, and install the build tools
        run: |
          find /unused -mindepth 2 -delete
          apt-get update -qq
          apt-get install -y -qq --no-install-recommends ca-certificates g++ git make procps zstd
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v5
      # `make setup` replaces a restored environment whose Python is gone. The CUDA build is too large to cache.
      - uses: actions/cache@v4
        if: env.TORCH == 'cpu'
        with:
          path: .venv
          key: venv-bookworm-${{ hashFiles('requirements.lock', 'pyproject.toml', 'bootstrap/*.py') }}
      - run: .ci/run ${{ matrix.step }}
        env:
          PART: ${{ matrix.parts }}
      - uses: actions/upload-artifact@v4
        if: ${{ !cancelled() && matrix.step != 'lint' }}
        with:
          name: durations-${{ matrix.step }}-${{ strategy.job-index }}
          path: build/durations

  macos:
    runs-on: macos-15 # Apple silicon
    timeout-minutes: 45
    env:
      TORCH: pypi # PyPI's build for macOS has no CUDA libraries
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: make test PYTHON="$(command -v python)"

  chaos:
    if: github.event_name != 'pull_request'
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    container: *debian
    strategy:
      fail-fast: false
      matrix:
        part:
          - fine-tuning
          - guide
          - tutorials
          - web-ui
          - api
          - commands
          - scheduling
          - deleting
          - workflows
          - assets
          - workers
          - training
          - reinforcement
          - benchmarks
          - curation
          - tokens
          - model
          - rest
    steps:
      - *prepare
      - uses: actions/checkout@v5
      - run: .ci/run chaos
        env:
          PART: ${{ matrix.part }}
