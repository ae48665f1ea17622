name: ci
on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
permissions:
  contents: read
jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the tests build the previous release
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Install the Rust toolchain
        run: rustup toolchain install
      - name: Add the repository of the PostgreSQL project, for pgBackRest
        run: sudo /usr/share/postgresql-common/pgdg/apt.postgresql.org.sh -y
      # The tests run PostgreSQL as the user postgres, which must reach the checkout.
      - name: Run .ci/run as root
        run: |
          chmod o+x "$HOME"
          sudo git config --system --add safe.directory "$PWD"
          sudo env PATH="$PATH" CARGO_HOME="$HOME/.cargo" RUSTUP_HOME="$HOME/.rustup" .ci/run
