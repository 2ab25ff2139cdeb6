name: soak
on:
  schedule:
    - cron: "17 3 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  soak:
    runs-on: ubuntu-latest
    container:
      image: golang:1.27 # has gcc
      options: --init # reaps the processes that faults kill
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the table of conditions builds the last release from the history
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE" # owned by another user
      - run: apt-get update -q && apt-get install -q -y --no-install-recommends redis-server
      - run: .ci/soak 60m
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: violations
          path: dev/chaos/violations
          if-no-files-found: ignore
