name: CI

on:
  pull_request:
  push:
    branches: [main]
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    # The tests need root on Debian 12. They mount overlays in /tmp, which therefore cannot be an overlay itself.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --cgroupns=host
      volumes: [/tmp, "/lib/modules:/lib/modules:ro"]
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # deploy/programs.sh installs Helm, kubectl, Traefik and MinIO with micromamba.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - run: rustup component add clippy rustfmt
      - run: .ci/run

  dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v3
        with:
          environment-name: deny
          create-args: cargo-deny=0.19.0
          init-shell: none
      - name: Check advisories, bans, licenses and sources
        run: micromamba run --name deny cargo deny --locked check

  client:
    strategy:
      matrix:
        include:
          - { runner: macos-latest, platform: darwin_arm64, target: aarch64-apple-darwin }
          - { runner: macos-latest, platform: darwin_amd64, target: x86_64-apple-darwin }
          - { runner: windows-latest, platform: windows_amd64, target: x86_64-pc-windows-msvc, suffix: .exe }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    defaults:
      run:
        shell: bash
    env:
      TARGET: ${{ matrix.target }}
      PLATFORM: ${{ matrix.platform }}
      SUFFIX: ${{ matrix.suffix }}
    steps:
      - uses: actions/checkout@v4
      - if: runner.os == 'macOS'
        run: brew install protobuf
      - if: runner.os == 'Windows'
        run: choco install protoc --no-progress
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - run: rustup update stable && rustup target add "$TARGET"
      - run: tools/console/build.sh
      - run: cargo build --release --locked -p skiff-cli --bin skiffctl --target "$TARGET"
      - run: install -d dist && cp "target/$TARGET/release/skiffctl$SUFFIX" "dist/skiffctl_$PLATFORM$SUFFIX"
      - uses: actions/upload-artifact@v4
        with:
          name: client-${{ matrix.platform }}
          path: dist/*
          if-no-files-found: error

  dist:
    if: github.ref_type == 'tag'
    strategy:
      matrix:
        include:
          - { architecture: amd64, runner: ubuntu-24.04 }
          - { architecture: arm64, runner: ubuntu-24.04-arm }
    # The training runs clusters, so it needs the package's own architecture and the same container as the tests.
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 240
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --cgroupns=host
      volumes: [/tmp, "/lib/modules:/lib/modules:ro"]
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - name: Check that the tag is the version in Cargo.toml
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - run: ./dev dist ${{ matrix.architecture }}
      - uses: actions/upload-artifact@v4
        with:
          name: linux-${{ matrix.architecture }}
          path: target/dist/skiff_*
          if-no-files-found: error

  action:
    needs: dist
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          name: linux-amd64
      - run: dpkg-deb --extract skiff_*_amd64.deb package
      - uses: ./
        with:
          binary: package/usr/bin/skiff
          args: --agents 2
      - run: skiff demo

  release:
    needs: [test, dependencies, client, dist]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          merge-multiple: true
      - run: sha256sum skiff* >SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --generate-notes skiff* SHA256SUMS
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
