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
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --volume /var/lib/docker
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/prepare
        with:
          cache: gate
          save-cache: ${{ github.ref == 'refs/heads/main' }}
      - run: .ci/run

  # The gate does not build the AWS SDK.
  route53:
    runs-on: ubuntu-24.04
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --volume /var/lib/docker
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/prepare
        with:
          cache: route53
          save-cache: ${{ github.ref == 'refs/heads/main' }}
      - run: tests/acceptance edge-route53
