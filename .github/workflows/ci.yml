name: ci
on: [push, pull_request]
jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        script: [run, release]
    runs-on: ubuntu-latest
    container: golang:1.27 # Debian, as .ci/setup expects
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # some tests build the last release from the history
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE" # owned by another user
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: actions/cache@v4 # compiling the dependencies takes longer than the tests
        with:
          path: |
            ~/.cache/go-build
            ~/.cache/staticcheck
            /go/pkg/mod
          key: go-${{ matrix.script }}-${{ hashFiles('**/go.sum', '.ci/*') }}
      - run: .ci/${{ matrix.script }}
