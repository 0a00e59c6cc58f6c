# Runs each gate that `.ci/run --full` adds as a job of its own.
name: full

on:
  schedule:
    # Twice a week, because GitHub deletes a cache that is unused for seven days.
    - cron: "17 2 * * 1,4"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      gates: ${{ steps.list.outputs.gates }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - id: list
        run: |
          gates=$(.ci/run --jobs)
          echo "gates=$gates" >>"$GITHUB_OUTPUT"

  gate:
    name: ${{ matrix.gate }}
    needs: list
    strategy:
      fail-fast: false
      matrix:
        gate: ${{ fromJSON(needs.list.outputs.gates) }}
    uses: ./.github/workflows/run.yml
    with:
      gate: ${{ matrix.gate }}
