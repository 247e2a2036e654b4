# Runs on real macOS and Windows what .ci/run can only imitate.
name: portable

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        os: [macos-latest, windows-latest]
        python: ["3.14", "3.15"]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 30
    defaults:
      run:
        shell: bash
    env:
      WOODPECKER_NO_SKIPS: "1"
      PORTABLE_BUCKET: s3://bucket?endpoint=http://127.0.0.1:5055&region=us-east-1
      AWS_ACCESS_KEY_ID: testing
      AWS_SECRET_ACCESS_KEY: testing
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - name: Install Woodpecker and an S3 server
        run: |
          pip install -c constraints-dev.txt -e '.[arrow,grpc,kafka,testing]' confluent-kafka hypothesis psutil pytest-asyncio pytest-timeout
          pipx install 'moto[server]>=5.2,<6'

      - if: runner.os == 'Windows'
        uses: Vampire/setup-wsl@v6
        with:
          distribution: Ubuntu-26.04
          additional-packages: python3-venv
      - if: runner.os == 'Windows'
        name: Install the server in WSL 2
        shell: wsl-bash {0}
        run: python3 -m venv /opt/server && /opt/server/bin/pip install -c constraints-dev.txt '.[grpc]'

      - name: Run the portable tests
        run: |
          patiently() { curl --fail --silent --retry 60 --retry-delay 1 --retry-all-errors "$@"; }
          moto_server --port 5055 >moto.log 2>&1 &
          patiently --request PUT http://127.0.0.1:5055/bucket
          if [ "$RUNNER_OS" = Windows ]; then
            MSYS_NO_PATHCONV=1 wsl --distribution Ubuntu-26.04 /opt/server/bin/woodpecker \
              --store /tmp/store up --port 7300 --http 127.0.0.1:7302 >server.log 2>&1 &
            patiently http://127.0.0.1:7302/readyz
            export PORTABLE_SERVER=127.0.0.1:7300
          fi
          # Windows has no SIGALRM for the usual method.
          python -m pytest --timeout-method thread --tier integration --tier slow tests/compatibility/portable

      - if: runner.os == 'macOS'
        name: Run the README's examples and the demo
        run: |
          python -m pytest tests/docs/test_readme.py
          make demo
