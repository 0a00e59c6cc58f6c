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
      RUST: 1.100.1
      # A checkout makes Cargo rebuild the workspace's crates, so the cache omits the largest of them.
      CACHED: |
        ~/.cargo/registry/cache
        target/debug/build/*
        !target/debug/build/openconsensus*
        !target/debug/build/kv
        !target/debug/build/lease
        !target/debug/build/shards
    steps:
      - uses: actions/checkout@v7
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
        uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none

      # All jobs share one cache, because GitHub evicts a repository's caches beyond 10 GB.
      - name: Restore the compiled dependencies
        id: cache
        uses: actions/cache/restore@v6
        with:
          key: debug-${{ env.RUST }}-${{ hashFiles('Cargo.lock', 'Cargo.toml') }}
          path: ${{ env.CACHED }}

      - run: .ci/run ${GATE:+"$GATE"}

      # The default tier builds every dependency, and every branch can read the caches of main.
      - name: Save the compiled dependencies
        if: inputs.gate == '' && github.ref == 'refs/heads/main' && steps.cache.outputs.cache-hit != 'true'
        uses: actions/cache/save@v6
        with:
          key: ${{ steps.cache.outputs.cache-primary-key }}
          path: ${{ env.CACHED }}

      - name: Keep the logs
        if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: logs-${{ env.NAME }}
          path: target/ci/**/*.log
