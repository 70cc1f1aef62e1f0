# Builds the files of a release for a tag, and keeps them as artifacts of the run. It publishes nothing.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  dist:
    runs-on: ubuntu-latest
    # A binary needs a glibc at least as new as the one that it was built with. This is Debian 12, as in the Dockerfile.
    container: rust:1-bookworm
    # The optimized build compiles everything twice.
    timeout-minutes: 300
    env:
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Let Git read the checkout, which belongs to the runner's user, so that the binary names its commit
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Check that the tag names the version
        run: |
          version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "the tag is $GITHUB_REF_NAME, but Cargo.toml has the version $version" >&2
            exit 1
          fi
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component llvm-tools
      # The Python of actions/setup-python is built for the runner's glibc, and does not start in this container.
      - name: Install the Python of .python-version
        run: |
          apt-get update
          apt-get install -y --no-install-recommends pipx
          pipx run uv venv --seed --no-project --python "$(cat .python-version)" /opt/python
          echo /opt/python/bin >>"$GITHUB_PATH"
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          cache: false
      - uses: actions/setup-node@v7
        with:
          node-version: "26"
      - run: make dist OPTIMIZED=1
      - name: Check that the package installs and starts on Debian 12
        run: |
          apt-get install -y ./target/dist/flotilla_*.deb
          flotilla --version
      - uses: actions/upload-artifact@v7
        with:
          name: flotilla-${{ github.ref_name }}
          path: target/dist/
          if-no-files-found: error
          compression-level: 0
