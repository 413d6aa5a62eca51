# Started by hand. Compares Kvasir with Transformers on small, ungated models of the families that docs/MODELS.md lists
# as run only with random weights. The run's summary has the reports.
name: verify

on:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  verify:
    strategy:
      fail-fast: false
      matrix:
        model:
          - Qwen/Qwen2.5-0.5B-Instruct
          - Qwen/Qwen3-0.6B
          - Qwen/Qwen3.5-0.8B
          - LiquidAI/LFM2-350M
          - ibm-granite/granite-4.0-h-350m
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      # With CI set, warnings are errors, which the code is kept fit for only with Debian 12's compiler.
      # Naming the shell turns on pipefail, so that tee does not hide a failed check.
      - shell: bash
        run: |
          echo '```text' >> "$GITHUB_STEP_SUMMARY"
          env -u CI ./dev verify "$MODEL" | tee -a "$GITHUB_STEP_SUMMARY"
        env:
          MODEL: ${{ matrix.model }}
          PIP_NO_CACHE_DIR: 1  # A runner is promised only 14 GB of disk.
