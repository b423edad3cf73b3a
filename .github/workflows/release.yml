# Publishes a tag such as v0.7.0: the files as a GitHub release, the apt repository and the manual on GitHub Pages.
# See docs/development/releases.md.
name: release

on:
  push:
    tags: ["v*"]

permissions: {}

concurrency: release

jobs:
  build:
    runs-on: ubuntu-24.04
    container: debian:12
    timeout-minutes: 30
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Check that the tag names this version
        run: grep -Fx "version = ${GITHUB_REF_NAME#v}" setup.cfg
      - name: Build
        shell: bash
        env:
          RELEASE_KEY: ${{ secrets.RELEASE_KEY }}
          UPGRADE_KEY: ${{ secrets.UPGRADE_KEY }}
        run: |
          keys=$(mktemp -d)
          trap 'rm -rf "$keys"' EXIT
          printf '%s\n' "${RELEASE_KEY:?set the secret RELEASE_KEY}" >"$keys/release.asc"
          options=(--key "$keys/release.asc")
          if [ -n "$UPGRADE_KEY" ]; then
            printf '%s\n' "$UPGRADE_KEY" >"$keys/upgrade.pem"
            options+=(--sign "$keys/upgrade.pem")
          fi
          unset RELEASE_KEY UPGRADE_KEY
          ./run release "${options[@]}"
      - uses: actions/upload-artifact@v7
        with:
          name: dist
          path: dist
          if-no-files-found: error

  # A job of its own, so that the tools of the site never run beside the keys.
  manual:
    runs-on: ubuntu-24.04
    container: debian:12
    timeout-minutes: 15
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: ./run docs
      - uses: actions/upload-artifact@v7
        with:
          name: manual
          path: dist/manual
          if-no-files-found: error

  publish:
    needs: [build, manual]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: github-pages
    permissions:
      contents: write
      pages: write
      id-token: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: dist
          path: dist
      - uses: actions/download-artifact@v8
        with:
          name: manual
          path: dist/apt/manual
      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          # An immutable release takes no files once it is published, so a new one gets them at once.
          if gh release view "$GITHUB_REF_NAME" >/dev/null 2>&1; then
            gh release upload "$GITHUB_REF_NAME" --clobber dist/fairway* dist/SHA256SUMS*
          else
            gh release create "$GITHUB_REF_NAME" --verify-tag --notes "See CHANGELOG.md." dist/fairway* dist/SHA256SUMS*
          fi
      - uses: actions/upload-pages-artifact@v5
        with:
          path: dist/apt
      - uses: actions/deploy-pages@v5
