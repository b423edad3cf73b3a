# Runs the demo, and installs a host, on GitHub's Ubuntu runners. See docs/development/testing.md.
name: ubuntu

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  demo:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: sudo ./run demo

  host:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm, ubuntu-latest]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          fetch-depth: 0
      - name: Let this runner log in to itself
        run: |
          sudo systemctl start ssh
          install -d -m 700 ~/.ssh
          ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519
          cat ~/.ssh/id_ed25519.pub >>~/.ssh/authorized_keys
          ssh-keyscan localhost >>~/.ssh/known_hosts
          chmod go-w ~
      - run: pipx install "git+file://$GITHUB_WORKSPACE"
      - run: fairway init "$USER@localhost"
      - run: sudo /usr/bin/fairway check --try
      - if: failure()
        run: sudo journalctl -u fairwayd --no-pager -n 300
