# Builds the packages and images of a tag. They are the artifacts of the run; nothing is published.
name: release
on:
  push:
    tags: ["v*"]
  workflow_dispatch:
permissions:
  contents: read
jobs:
  # Unlike .ci/run, this includes the security advisories.
  dependencies:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - run: tools/supply
  build:
    needs: dependencies
    strategy:
      matrix:
        # With their C library, the program also runs on Debian 12 and RHEL 9.
        runner: [ubuntu-22.04, ubuntu-22.04-arm]
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v4
      - run: make dist
      - run: make images
      - uses: actions/upload-artifact@v4
        with:
          name: postgresql-howdah-${{ runner.arch }}
          path: |
            target/dist
            target/images
          if-no-files-found: error
