name: Release

on:
  push:
    tags: ["v*"]

# Only `publish` can write, and it runs no code of the repository or its dependencies.
permissions:
  contents: read

concurrency: release-${{ github.ref }}

defaults:
  run:
    shell: bash

jobs:
  version:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      version: ${{ steps.check.outputs.version }}
      registry: ${{ steps.check.outputs.registry }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Compare the tag with the workspace and the chart
        id: check
        run: |
          version=${GITHUB_REF_NAME#v}
          expect() {
            grep --quiet --line-regexp --fixed-strings "$1" "$2" || { echo "::error file=$2::the tag requires the line: $1"; exit 1; }
          }
          expect "version = \"$version\"" Cargo.toml
          expect "version: $version" deploy/chart/Chart.yaml
          expect "appVersion: $version" deploy/chart/Chart.yaml
          echo "version=$version" >>"$GITHUB_OUTPUT"
          # Image names are lowercase.
          echo "registry=ghcr.io/${GITHUB_REPOSITORY_OWNER,,}" >>"$GITHUB_OUTPUT"

  test:
    needs: version
    uses: ./.github/workflows/ci.yml
    with:
      command: make test-all

  # Both architectures are built natively, because RocksDB takes hours to compile under emulation.
  packages:
    needs: version
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    # Debian 12 sets the oldest libraries that the binary is sure to run with: glibc 2.36 and libstdc++ 12.
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: make package
      - name: Install the Debian package and run its binary
        run: |
          apt-get update --quiet
          apt-get install --yes --no-install-recommends ./bin/packages/mainstem_*.deb
          mainstem version --verbose | grep --fixed-strings "$GITHUB_SHA"
          mainstem serve --config /etc/mainstem/mainstem.yaml --check-config
      - uses: actions/upload-artifact@v6
        with:
          name: asset-packages-${{ matrix.arch }}
          path: bin/packages
          if-no-files-found: error

  image:
    needs: version
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    env:
      ARCH: ${{ matrix.arch }}
      VERSION: ${{ needs.version.outputs.version }}
      IMAGE: ${{ needs.version.outputs.registry }}/mainstem:${{ needs.version.outputs.version }}-${{ matrix.arch }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      # The second build reuses the binary of the first. The source label links the image to the repository.
      - name: Build the image and export its symbols
        run: |
          build() {
            docker build --file deploy/compose/Dockerfile --build-arg "MAINSTEM_COMMIT=$GITHUB_SHA" --provenance=false "$@" .
          }
          build --tag "$IMAGE" \
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" \
            --label "org.opencontainers.image.version=$VERSION" \
            --label "org.opencontainers.image.revision=$GITHUB_SHA"
          build --target debug --output bin
          tar --create --gzip --owner=0 --group=0 --file "bin/mainstem-$VERSION-image-debug-$ARCH.tar.gz" --directory bin mainstem.debug
          docker save --output "bin/$ARCH.tar" "$IMAGE"
      - name: Run the image's binary
        run: docker run --rm "$IMAGE" version --verbose | grep --fixed-strings "$GITHUB_SHA"
      - uses: actions/upload-artifact@v6
        with:
          name: image-${{ matrix.arch }}
          path: bin/${{ matrix.arch }}.tar
          if-no-files-found: error
      - uses: actions/upload-artifact@v6
        with:
          name: asset-image-debug-${{ matrix.arch }}
          path: bin/mainstem-*.tar.gz
          if-no-files-found: error

  chart:
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    env:
      VERSION: ${{ needs.version.outputs.version }}
      IMAGE: ${{ needs.version.outputs.registry }}/mainstem
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Package the chart, with the published image as its default
        run: |
          sed --in-place "s|^  repository: mainstem\$|  repository: $IMAGE|" deploy/chart/values.yaml
          helm package deploy/chart --destination bin
          helm template --kube-version 1.34.0 "bin/mainstem-$VERSION.tgz" | grep --fixed-strings "$IMAGE:$VERSION"
      - uses: actions/upload-artifact@v6
        with:
          name: asset-chart
          path: bin/mainstem-*.tgz
          if-no-files-found: error

  publish:
    needs: [version, test, packages, image, chart]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
      VERSION: ${{ needs.version.outputs.version }}
      REGISTRY: ${{ needs.version.outputs.registry }}
      IS_PRERELEASE: ${{ contains(needs.version.outputs.version, '-') }}
    steps:
      - uses: actions/download-artifact@v7
        with:
          pattern: asset-*
          path: assets
          merge-multiple: true
      - uses: actions/download-artifact@v7
        with:
          pattern: image-*
          path: images
          merge-multiple: true
      - name: Push the image
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          image=$REGISTRY/mainstem
          for arch in amd64 arm64; do
            docker load --input "images/$arch.tar"
            docker push "$image:$VERSION-$arch"
          done
          tags=(--tag "$image:$VERSION")
          if [[ $IS_PRERELEASE == false ]]; then
            tags+=(--tag "$image:latest")
          fi
          docker buildx imagetools create "${tags[@]}" "$image:$VERSION-"{amd64,arm64}
      - name: Push the chart
        run: |
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm push "assets/mainstem-$VERSION.tgz" "oci://$REGISTRY/charts"
      # Last, so that a release exists only if everything is published, and a failed job can be rerun.
      - name: Create the release
        working-directory: assets
        run: |
          sha256sum -- mainstem* >SHA256SUMS
          gh release create "v$VERSION" --repo "$GITHUB_REPOSITORY" --verify-tag --title "Mainstem $VERSION" \
            --generate-notes --prerelease="$IS_PRERELEASE" ./*
