name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  check:
    runs-on: ubuntu-24.04
    # As root on Debian, tests/setup installs the test tools. The container tests need an engine that shares the job's
    # network and file system, so it runs inside the job.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --volume /var/lib/docker
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - run: apt-get update && apt-get install -y docker.io docker-compose && service docker start
      - run: .ci/run

  # The only job that builds the AWS SDK.
  route53:
    runs-on: ubuntu-24.04
    container: rust:1.95-bookworm
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$PWD"
      - run: tests/acceptance edge-route53
