# For a tag vVERSION, pushes the image and the chart to ghcr.io, and attaches the binaries to a draft
# release. Nothing is published until every build has passed. A manual run only builds.
# GitHub makes new packages private: after the first release, make both public in their settings.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

env:
  COTERIE_COMMIT: ${{ github.sha }}

jobs:
  chart:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    outputs:
      version: ${{ steps.version.outputs.version }}
    steps:
      - uses: actions/checkout@v7
      - name: Check that the tag and the sources name one version
        id: version
        run: |
          version=$(.ci/version)
          if [ "$GITHUB_REF_TYPE" = tag ] && [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "::error::The tag is $GITHUB_REF_NAME, but the version is $version."
            exit 1
          fi
          echo "version=$version" >>"$GITHUB_OUTPUT"
      - name: Package the chart, with the published image as its default
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,}
          sed -i "s|^  repository: coterie\$|  repository: $image|" k8s/chart/values.yaml
          cp LICENSE k8s/chart
          helm package k8s/chart --destination dist
          helm template coterie dist/coterie-*.tgz --set security.mode=enforced | grep -F "$image:$VERSION"
        env:
          VERSION: ${{ steps.version.outputs.version }}
      - uses: actions/upload-artifact@v7
        with:
          name: chart
          path: dist/*
          if-no-files-found: error

  binaries:
    needs: chart
    strategy:
      fail-fast: false
      matrix:
        # The Linux binaries need at least the container's glibc, which is 2.36.
        include:
          - {platform: linux-x86_64, runner: ubuntu-24.04, container: "rust:1.100-bookworm"}
          - {platform: linux-aarch64, runner: ubuntu-24.04-arm, container: "rust:1.100-bookworm"}
          - {platform: macos-x86_64, runner: macos-26-intel}
          - {platform: macos-aarch64, runner: macos-26}
    runs-on: ${{ matrix.runner }}
    container: ${{ matrix.container }}
    timeout-minutes: 120
    env:
      # The C and C++ code would otherwise target the runner's own version.
      MACOSX_DEPLOYMENT_TARGET: "13.0"
    steps:
      - uses: actions/checkout@v7
      - if: runner.os == 'macOS'
        run: rustup toolchain install 1.100 --profile minimal && rustup default 1.100
      - run: rustup component add llvm-tools
      - run: .ci/archive "$NAME"
        env:
          NAME: coterie-v${{ needs.chart.outputs.version }}-${{ matrix.platform }}
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.platform }}
          path: dist/*
          if-no-files-found: error

  image:
    needs: chart
    strategy:
      fail-fast: false
      matrix:
        include:
          - {arch: amd64, runner: ubuntu-24.04}
          - {arch: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    env:
      ARCH: ${{ matrix.arch }}
      VERSION: ${{ needs.chart.outputs.version }}
    steps:
      - uses: actions/checkout@v7
      - run: .ci/image --build-arg PGO=true --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY"
      - run: docker save "coterie:$VERSION" | gzip >"coterie-v$VERSION-image-$ARCH.tar.gz"
      - uses: actions/upload-artifact@v7
        with:
          name: image-${{ matrix.arch }}
          path: coterie-*.tar.gz
          if-no-files-found: error

  publish:
    if: github.event_name == 'push'
    needs: [chart, binaries, image]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
      packages: write
    env:
      GH_REPO: ${{ github.repository }}
      GH_TOKEN: ${{ github.token }}
      VERSION: ${{ needs.chart.outputs.version }}
    steps:
      - uses: actions/download-artifact@v8
        with:
          merge-multiple: true
      - name: Push the image
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,}:$VERSION
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for arch in amd64 arm64; do
            docker load --input "coterie-v$VERSION-image-$arch.tar.gz"
            docker tag "coterie:$VERSION" "$image-$arch"
            docker push "$image-$arch"
          done
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
      - name: Push the chart
        run: |
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm push "coterie-$VERSION.tgz" "oci://ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/charts"
      - name: Draft the release
        run: |
          sha256sum coterie-* >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" coterie-* SHA256SUMS \
            --draft --verify-tag --notes "See CHANGELOG.md for the upgrade steps and the changes."
