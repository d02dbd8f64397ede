name: Acceptance

on:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  acceptance:
    runs-on: ubuntu-24.04
    # As root on Debian, tests/setup installs the test tools. The container tests need an engine that shares the job's
    # network and file system, so it runs inside the job.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --volume /var/lib/docker
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        suite: [node, cluster, diagnosis, wan, scale, soak, containers, clients, edge, deploy, private, lifecycle, events, webtorrent, fuzz]
    steps:
      - uses: actions/checkout@v4
        with:
          # deploy-upgrade builds the last release.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$PWD"
      - run: apt-get update && apt-get install -y docker.io docker-compose && service docker start
      # Tansu's client, Kubernetes, Helm and OpenTofu come from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
      - run: tests/acceptance ${{ matrix.suite }}
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: ${{ matrix.suite }}
          path: target/acceptance
