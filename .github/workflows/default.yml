# Runs the default tier and the check for advisories for each change.
name: default

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

# A push to a pull request cancels its earlier run. Each push to main keeps its own.
concurrency:
  group: default-${{ github.event.pull_request.number || github.sha }}
  cancel-in-progress: true

jobs:
  default:
    uses: ./.github/workflows/run.yml

  advisories:
    uses: ./.github/workflows/run.yml
    with:
      gate: advisories
