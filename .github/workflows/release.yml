name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    strategy:
      matrix:
        include:
          - {arch: amd64, runner: ubuntu-24.04}
          - {arch: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    permissions:
      contents: read
      packages: write
    env:
      ARCH: ${{ matrix.arch }}
      FEATURES: edge,kafka,route53,unit3d
    steps:
      - uses: actions/checkout@v4
      - name: Check that the tag matches the version
        run: grep -qx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: cargo install --locked cargo-deb@3.6.2
      - name: Build the static binary and the package
        run: |
          deploy/debian/build
          mkdir dist
          cp target/debian/*.deb dist/
          tar -czf "dist/tidings-$GITHUB_REF_NAME-linux-$ARCH.tar.gz" LICENSE-* -C target/image tidings tidings-edge
      - uses: actions/upload-artifact@v4
        with:
          name: dist-${{ matrix.arch }}
          path: dist/
      - name: Push the image
        run: |
          IMAGE=ghcr.io/${GITHUB_REPOSITORY,,}
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"${{ github.token }}"
          docker build --target tidings --tag "$IMAGE:$GITHUB_REF_NAME-$ARCH" --file deploy/docker/prebuilt.Dockerfile target/image
          docker push "$IMAGE:$GITHUB_REF_NAME-$ARCH"

  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          pattern: dist-*
          merge-multiple: true
      - name: Publish the multi-architecture image
        run: |
          IMAGE=ghcr.io/${GITHUB_REPOSITORY,,}
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"${{ github.token }}"
          docker buildx imagetools create --tag "$IMAGE:${GITHUB_REF_NAME#v}" --tag "$IMAGE:latest" \
            "$IMAGE:$GITHUB_REF_NAME-amd64" "$IMAGE:$GITHUB_REF_NAME-arm64"
      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          sha256sum tidings* >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --generate-notes tidings* SHA256SUMS
