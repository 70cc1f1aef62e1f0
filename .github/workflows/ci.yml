name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  verify:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
        with:
          # The API of the last release comes from the history.
          fetch-depth: 0
      - run: rustup toolchain install stable --profile minimal --component clippy,rustfmt
      - run: .ci/run
