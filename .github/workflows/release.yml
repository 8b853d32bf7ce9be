# Publishes a tag. See docs/development/releasing.md.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  version:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the tag equals the version file
        run: |
          expected=v$(cat internal/version/VERSION)
          if [ "$GITHUB_REF_NAME" != "$expected" ]; then
            echo "the tag is $GITHUB_REF_NAME, but internal/version/VERSION requires $expected" >&2
            exit 1
          fi

  ci:
    needs: version
    uses: ./.github/workflows/ci.yml

  suites:
    needs: version
    uses: ./.github/workflows/suites.yml
    with:
      target: suites

  publish:
    needs: [ci, suites]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # A release does not use caches that other runs have written.
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          check-latest: true
          cache: false
      # The runner provides Helm and skopeo. This job has write access, so it runs no third-party action.
      - run: make release IMAGE="ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/duramen"
      - name: Push the image and the chart
        env:
          TOKEN: ${{ github.token }}
        run: |
          version=${GITHUB_REF_NAME#v}
          registry=ghcr.io/${GITHUB_REPOSITORY_OWNER,,}
          skopeo login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          skopeo copy --all --preserve-digests "oci-archive:dist/duramen_${version}_image.tar" \
            "docker://$registry/duramen:$version"
          bin/helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          bin/helm push "dist/duramen-$version.tgz" "oci://$registry/charts"
      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          awk -v version="${GITHUB_REF_NAME#v}" '/^## / { found = $2 == version; next } found' CHANGELOG.md >notes.md
          gh release create "$GITHUB_REF_NAME" dist/* --verify-tag --notes-file notes.md
