# Publishes the package on PyPI and the image on GitHub's registry, for a tag such as v1.2.3.
# CONTRIBUTING.md says what to set up first.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  package:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - name: Check the tag, and build and check the package
        run: .ci/build-release "$GITHUB_REF_NAME" dist
      - uses: actions/upload-artifact@v4
        with:
          name: package
          path: dist
          if-no-files-found: error

  test:
    needs: package
    strategy:
      fail-fast: false
      matrix:
        # Without steps, the script runs those of CI.
        steps: ["", install release]
    uses: ./.github/workflows/linux.yml
    with:
      steps: ${{ matrix.steps }}

  image:
    needs: package
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: docker build -f deploy/container/Containerfile -t woodpecker .
      - name: Check the image's version, and that its server gets ready
        run: |
          test "$(docker run --rm woodpecker --version)" = "woodpecker ${GITHUB_REF_NAME#v}"
          docker run --detach --name server -p 127.0.0.1:7400:7400 woodpecker
          trap 'docker logs server; docker rm --force server' EXIT
          curl --fail --retry 60 --retry-delay 1 --retry-all-errors http://127.0.0.1:7400/readyz
      - run: docker save --output image.tar woodpecker
      - uses: actions/upload-artifact@v4
        with:
          name: image
          path: image.tar
          retention-days: 7

  # The jobs that may publish run none of the project's code.
  publish-package:
    needs: [package, test, image]
    runs-on: ubuntu-latest
    timeout-minutes: 10
    environment: pypi
    permissions:
      id-token: write # for trusted publishing, which needs no stored token
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: package
          path: dist
      - uses: pypa/gh-action-pypi-publish@release/v1

  # PyPI refuses a version that it already has, so a moved tag cannot replace the image either.
  publish-image:
    needs: publish-package
    runs-on: ubuntu-latest
    timeout-minutes: 10
    permissions:
      packages: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: image
      - name: Push the image that was checked
        env:
          TOKEN: ${{ github.token }}
        run: |
          image="ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}"
          docker load --input image.tar
          docker tag woodpecker "$image"
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          docker push "$image"
