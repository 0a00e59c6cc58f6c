# Prepares a hosted runner, and calls `.ci/run`. Checks belong in .ci, where they also run locally.
name: run

on:
  workflow_call:
    inputs:
      gate:
        description: The gate to run. Without one, the default tier runs.
        type: string
        default: ""

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    env:
      GATE: ${{ inputs.gate }}
      NAME: ${{ inputs.gate || 'default' }}
      # A gate that runs alone also builds what it would reuse from earlier gates.
      GATE_SECONDS_MAX: ${{ inputs.gate && 5400 || 1800 }}
      # Pinned, because each release of clippy adds warnings.
      RUST: 1.95.0
    steps:
      - uses: actions/checkout@v5
        with:
          # `upgrade` and `kubernetes` build earlier releases.
          fetch-depth: 0
          persist-credentials: false

      - name: Allow mounts in user namespaces
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0

      - name: Install Rust
        run: |
          rustup toolchain install "$RUST" --profile minimal --component clippy,rustfmt --no-self-update
          rustup default "$RUST"

      - name: Install nightly Rust
        if: inputs.gate == 'nightly'
        run: rustup toolchain install nightly --profile minimal --no-self-update

      - name: Install micromamba
        if: inputs.gate
        uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none

      # A checkout makes Cargo rebuild the workspace's crates, so the cache omits their programs and largest libraries.
      - name: Cache the compiled dependencies
        uses: actions/cache@v5
        with:
          key: ${{ env.NAME }}-${{ env.RUST }}-${{ hashFiles('**/Cargo.lock', 'Cargo.toml') }}
          path: |
            ~/.cargo/registry/cache
            target/*/.fingerprint
            target/*/build
            target/*/deps/lib*
            target/*/*/.fingerprint
            target/*/*/build
            target/*/*/deps/lib*
            !target/**/libopenconsensus*

      - run: .ci/run ${GATE:+"$GATE"}

      - name: Keep the logs
        if: failure()
        uses: actions/upload-artifact@v6
        with:
          name: logs-${{ env.NAME }}
          path: target/ci/**/*.log
