# For a tag such as v0.1.1, attaches the binaries and the image to a draft release.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  binaries:
    # The oldest runner, because the binaries need at least its glibc.
    runs-on: ubuntu-22.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
      - name: Check that the tag names the package version
        run: test "v$(cargo pkgid --package coterie | sed 's/.*[#@]//')" = "$GITHUB_REF_NAME"
      - run: cargo build --release --locked --workspace
      - run: |
          tar --create --gzip --file "coterie-$GITHUB_REF_NAME-linux-x86_64.tar.gz" \
            LICENSE --directory target/release coterie coterie-chaos
      - uses: actions/upload-artifact@v4
        with:
          name: binaries
          path: coterie-*.tar.gz

  image:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
      - run: .ci/image
      - name: Save the image for docker load
        shell: bash
        run: docker save "coterie:${GITHUB_REF_NAME#v}" | gzip >"coterie-$GITHUB_REF_NAME-image.tar.gz"
      - uses: actions/upload-artifact@v4
        with:
          name: image
          path: coterie-*.tar.gz

  release:
    needs: [binaries, image]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          merge-multiple: true
      - run: sha256sum coterie-*.tar.gz >SHA256SUMS
      - run: |
          gh release create "$GITHUB_REF_NAME" coterie-*.tar.gz SHA256SUMS \
            --draft --verify-tag --notes "See CHANGELOG.md for the changes and the upgrade steps."
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
