name: Release

on:
  push:
    tags: ["v*"]

# Only `publish` and `pages` can write, and they run no code of the repository or its dependencies.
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

  ci:
    needs: version
    uses: ./.github/workflows/ci.yml

  # CI runs the light tests only on the quick build, and leaves out failing disks.
  test-all:
    needs: version
    uses: ./.github/workflows/ci.yml
    with:
      name: test-all
      command: make test-all
      minutes: 180

  dependencies:
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    env:
      VERSION: ${{ needs.version.outputs.version }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: |
          make advisories sbom
          mv bin/mainstem.cdx.json "bin/mainstem-$VERSION.cdx.json"
      - uses: actions/upload-artifact@v6
        with:
          name: asset-sbom
          path: bin/mainstem-*.cdx.json
          if-no-files-found: error

  manual:
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    env:
      VERSION: ${{ needs.version.outputs.version }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      # A prerelease has the notes of the version that it leads to.
      - name: Build the manual and the release's text
        run: |
          repository=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY
          make docs "REPOSITORY_URL=$repository" "REF=$GITHUB_REF_NAME"
          page=docs/releases/${VERSION%%-*}.md
          python3 deploy/package/release_text.py "$page" "$repository/blob/$GITHUB_REF_NAME/$page" >bin/notes.md
      - uses: actions/upload-artifact@v6
        with:
          name: notes
          path: bin/notes.md
          if-no-files-found: error
      - uses: actions/upload-pages-artifact@v4
        with:
          path: bin/site
          retention-days: 7

  # Both architectures are built natively, because RocksDB takes hours to compile under emulation.
  packages:
    needs: version
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    # RocksDB and two optimized builds are compiled without a cache.
    timeout-minutes: 240
    # Debian 12 sets the oldest C library that the binary is sure to run with: glibc 2.36.
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      # The checkout belongs to another user than the container's, and the build asks git for the commit.
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - run: make package PGO=1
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

  test-package:
    needs: packages
    uses: ./.github/workflows/ci.yml
    with:
      name: test-package
      packages: asset-packages-amd64
      command: make test-package PACKAGES=bin/packages

  image:
    needs: [version, packages]
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    env:
      ARCH: ${{ matrix.arch }}
      VERSION: ${{ needs.version.outputs.version }}
      IMAGE: ${{ needs.version.outputs.registry }}/mainstem:${{ needs.version.outputs.version }}-${{ matrix.arch }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v7
        with:
          name: asset-packages-${{ matrix.arch }}
          path: bin/packages
      # The source label links the image to the repository.
      - name: Build the image from the tarball's binary
        run: |
          tar --extract --file bin/packages/mainstem-*.tar.gz --strip-components=1 --wildcards '*/bin/mainstem'
          label=--label=org.opencontainers.image
          sudo make image ENGINE=buildah BINARY=bin/mainstem "IMAGE=$IMAGE" \
            ARGS="$label.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY $label.version=$VERSION $label.revision=$GITHUB_SHA"
          sudo buildah push "$IMAGE" "docker-archive:bin/$ARCH.tar:$IMAGE"
          sudo chown "$USER" "bin/$ARCH.tar"
      # The image's test needs a newer Python than Ubuntu has.
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: make test-image "ARCHIVE=bin/$ARCH.tar"
      - name: Run the image under Docker and Compose
        run: |
          docker load --input "bin/$ARCH.tar"
          docker run --rm "$IMAGE" version --verbose | grep --fixed-strings "$GITHUB_SHA"
          docker tag "$IMAGE" mainstem
          export COMPOSE_FILE=deploy/compose/compose.yaml
          trap 'docker compose logs; docker compose down --volumes' EXIT
          docker compose up --no-build --wait --wait-timeout 180
      - uses: actions/upload-artifact@v6
        with:
          name: image-${{ matrix.arch }}
          path: bin/${{ matrix.arch }}.tar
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
    needs: [version, ci, test-all, dependencies, manual, packages, test-package, image, chart]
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
      - uses: actions/download-artifact@v7
        with:
          name: notes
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
            --notes-file ../notes.md --prerelease="$IS_PRERELEASE" ./*

  pages:
    needs: [version, publish]
    if: ${{ !contains(needs.version.outputs.version, '-') }}
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.deploy.outputs.page_url }}
    steps:
      - uses: actions/deploy-pages@v4
        id: deploy
