name: Prepare the tests
description: >-
  Prepares a privileged Debian container, in which tests/setup can install the test tools. The container tests need an
  engine that shares the job's network and file system, so it runs inside the job.

inputs:
  cache:
    description: The name of the build cache
    required: true
  save-cache:
    description: Whether this job writes the cache
    required: true

runs:
  using: composite
  steps:
    # The checkout belongs to another user.
    - run: git config --global --add safe.directory "$PWD"
      shell: bash
    # systemd is only there for systemd-analyze.
    - run: apt-get update && apt-get install -y docker.io docker-compose systemd zstd && service docker start
      shell: bash
    # tests/setup takes nextest, cargo-deny, Kubernetes and other tools from conda-forge.
    - uses: mamba-org/setup-micromamba@v2
      with:
        micromamba-binary-path: /usr/local/bin/micromamba
    - uses: Swatinem/rust-cache@v2
      with:
        shared-key: ${{ inputs.cache }}
        save-if: ${{ inputs.save-cache }}
        cache-on-failure: true
