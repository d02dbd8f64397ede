name: Release

on:
  workflow_dispatch:
    inputs:
      version:
        description: The version in Cargo.toml
        required: true

env:
  VERSION: ${{ inputs.version }}

permissions:
  contents: read

defaults:
  run:
    # Adds pipefail.
    shell: bash

jobs:
  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          # The verdicts belong to the last commit that has changed the product.
          fetch-depth: 0
      - run: sudo apt-get update && sudo apt-get install -y lintian
      - uses: mamba-org/setup-micromamba@v2
        with:
          environment-name: release
          create-args: --channel conda-forge cargo-deny=0.19.0 kubernetes-helm=4.2.0 syft=1.44.0
      - run: micromamba run --name release deploy/release "$VERSION"
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: target/artifacts

  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/download-artifact@v4
        with:
          path: builds
      - name: Merge the builds, which both have the chart and the source
        run: |
          for build in builds/*; do
            (cd "$build" && sha256sum --check SHA256SUMS)
            cp "$build"/tidings* .
          done
          sha256sum tidings* >SHA256SUMS
      - name: Publish the multi-architecture image
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,}:$VERSION
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for arch in amd64 arm64; do
            docker load --input "tidings-$VERSION-linux-$arch.image.tar.gz"
            docker tag "tidings:$VERSION" "$image-$arch"
            docker push "$image-$arch"
          done
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
      - run: gh release create "v$VERSION" --target "$GITHUB_SHA" --repo "$GITHUB_REPOSITORY" --generate-notes tidings* SHA256SUMS
