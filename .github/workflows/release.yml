# Builds, tests and publishes the release of a tag; see docs/development/releasing.md.
name: release

on:
  push:
    tags: ["v[0-9]*"]

permissions: {}

defaults:
  run:
    shell: bash

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    permissions:
      contents: read
    container:
      # The program needs at least the C and C++ libraries that it was built with, which are those of Debian 12.
      image: rust:1-bookworm
      # The tests create namespaces and loop devices. They keep overlays in /tmp, which cannot be an overlay itself.
      options: --init --privileged --volume /dev:/dev --volume /tmp
    env:
      CARGO_INCREMENTAL: "0"
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - name: Check that the tag equals the version
        run: |
          version=$(sed -n '/^\[workspace.package\]/,/^$/s/^version = "\(.*\)"/\1/p' Cargo.toml)
          fail() { echo "::error::$1"; exit 1; }
          [ "$GITHUB_REF_NAME" = "v$version" ] || fail "the tag is $GITHUB_REF_NAME, but Cargo.toml has $version"
          grep -qxF "appVersion: $version" packaging/helm/ozone/Chart.yaml || fail "the chart is not for $version"
          grep -qxF "## $version" CHANGELOG.md || fail "CHANGELOG.md has no section $version"
      - uses: ./.github/actions/toolchains
      - name: Install the build tools
        run: |
          # The checkout belongs to the runner's user, and the container runs as root.
          git config --system safe.directory '*'
          apt-get update
          apt-get install --yes --no-install-recommends clang dpkg-dev libclang-dev lintian
          rustup toolchain install
      - run: cargo xtask dist
      - run: lintian dist/ozone_*.deb
      - run: ./test
      - name: Test the artifacts
        run: |
          OZONE_DIST=dist OZONE_TEST_CARGO_INSTALL=1 ./test soak artifacts
          [ "$(grep -c '<skipped' target/pytest/artifacts.xml)" = 0 ] || { echo "::error::a test was skipped"; exit 1; }
      - uses: actions/upload-artifact@v7
        with:
          name: dist
          path: dist
          if-no-files-found: error

  image:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          name: dist
          path: dist
      - name: Build the image from the tested package
        run: |
          docker build --file packaging/container/Containerfile --tag localhost/ozone \
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" dist
      - name: Check that the image starts
        run: |
          docker network create --internal test
          docker run --detach --name ozone --network test \
            --env OZONE_ROOT_ACCESS_KEY=admin --env "OZONE_ROOT_SECRET_KEY=$(openssl rand -hex 16)" localhost/ozone
          docker exec ozone ozone health --wait 2min || { docker logs ozone; exit 1; }
      - name: Add the image to the artifacts
        working-directory: dist
        run: |
          archive=ozone-image-${GITHUB_REF_NAME#v}-$(uname -m).tar.gz
          docker save localhost/ozone | gzip >"$archive"
          sha256sum "$archive" >>SHA256SUMS
      - uses: actions/upload-artifact@v7
        with:
          name: release
          path: dist
          if-no-files-found: error

  # Only this job can write, and it runs no code of the repository or of its dependencies.
  publish:
    needs: image
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: release
      - run: sha256sum --check --strict SHA256SUMS
      - name: Push the image and create the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          version=${GITHUB_REF_NAME#v}
          image=ghcr.io/${GITHUB_REPOSITORY,,}:$version
          docker load --input ozone-image-*.tar.gz
          docker tag localhost/ozone "$image"
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          docker push "$image"
          digest=$(docker buildx imagetools inspect "$image" --format '{{json .Manifest}}' | jq -er .digest)
          changelog=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md
          flags=(--repo "$GITHUB_REPOSITORY" --verify-tag --title "O3 $version")
          [[ $version != *-* ]] || flags+=(--prerelease)
          gh release create "$GITHUB_REF_NAME" ./* "${flags[@]}" \
            --notes "Read the [changelog]($changelog) before you upgrade. The container image is \`$image@$digest\`."
