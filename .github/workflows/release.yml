# Makes a draft release of a version's tag. CONTRIBUTING.md has the steps.
name: release

on:
  push:
    tags: ["v[0-9]*"]

permissions: {}

jobs:
  packages:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 150
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      # The packages are built with conda-forge's compiler, so that they run on glibc 2.28.
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476  # v3.0.0
        with:
          init-shell: none
      # With CI set, that newer compiler's warnings would be errors.
      - run: env -u CI ./dev release "$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@v7
        with:
          name: packages-${{ matrix.runner }}
          path: build/packages/
          if-no-files-found: error

  # Only this job may write, and it runs no code of the repository.
  draft:
    needs: packages
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          merge-multiple: true
      - run: |
          sha256sum --check SHA256SUMS-*
          cat SHA256SUMS-* > SHA256SUMS
          gh release create "$GITHUB_REF_NAME" kvasir* SHA256SUMS --draft --verify-tag \
            --title "Kvasir ${GITHUB_REF_NAME#v}" \
            --notes "Before you update, read $GITHUB_SERVER_URL/$GH_REPO/blob/$GITHUB_REF_NAME/CHANGELOG.md"
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
