# Publishes a tag's packages, image and chart to this repository's releases and registry.
# Checked with actionlint. It has not run on GitHub yet.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  REGISTRY: ${{ vars.REGISTRY }}

jobs:
  packages:
    runs-on: ubuntu-latest
    timeout-minutes: 240
    # The binary must not need a newer C library than the image and Debian 12 have.
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: The tag names the version
        run: grep --line-regexp --fixed-strings "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: The repository's variable REGISTRY has the host of its container registry
        run: test -n "$REGISTRY"
      - run: rustup component add rustfmt clippy
      - run: make dist
      - uses: actions/upload-artifact@v4
        with: {name: dist, path: dist, if-no-files-found: error}

  publish:
    needs: packages
    runs-on: ubuntu-latest
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with: {name: dist, path: dist}
      - uses: azure/setup-helm@v4
      - name: Name the release
        run: printf '%s\n' "VERSION=${GITHUB_REF_NAME#v}" "IMAGE=$REGISTRY/${GITHUB_REPOSITORY,,}" >> "$GITHUB_ENV"
      - name: Build the image from the tarball, and start it
        run: |
          mkdir program
          tar --extract --file dist/kvorum-*.tar.gz --strip-components 1 --directory program
          docker build --build-context program=program --tag "$IMAGE:$VERSION" \
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" \
            --label "org.opencontainers.image.revision=$GITHUB_SHA" .
          docker run --detach --name trial "$IMAGE:$VERSION"
          timeout 60 bash -c 'until docker exec trial kvorum health; do sleep 1; done'
      - name: Pack the chart, with that image as its default
        run: |
          sed -i "s|^  repository: \"\"|  repository: $IMAGE|; s|^  tag: \"\"|  tag: \"$VERSION\"|" configs/helm/kvorum/values.yaml
          helm package configs/helm/kvorum --version "$VERSION" --app-version "$VERSION" --destination dist
      - name: Publish
        working-directory: dist
        run: |
          docker login "$REGISTRY" --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          helm registry login "$REGISTRY" --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          docker push "$IMAGE:$VERSION"
          helm push "kvorum-$VERSION.tgz" "oci://$IMAGE/charts"
          docker inspect --format '{{index .RepoDigests 0}}' "$IMAGE:$VERSION" > image-digest.txt
          sha256sum "kvorum-$VERSION.tgz" image-digest.txt >> SHA256SUMS
          sha256sum --check SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --verify-tag --title "kvorum $VERSION" \
            --notes "See [the changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md)." ./*
