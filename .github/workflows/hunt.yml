# Looks for new bugs with fresh seeds and the slow tests. A failure here blocks no pull request.
name: hunt

on:
  schedule:
    - cron: "17 */6 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  hunt:
    uses: ./.github/workflows/linux.yml
    with:
      steps: install hunt
