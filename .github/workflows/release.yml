# Tests a tag, and publishes its packages, images, chart and manual under the name of this repository. A run by hand on a
# branch publishes nothing.
name: release
on:
  push:
    tags: ["v*"]
  workflow_dispatch:
permissions:
  contents: read
jobs:
  check:
    runs-on: ubuntu-24.04
    outputs:
      version: ${{ steps.names.outputs.version }}
      image: ${{ steps.names.outputs.image }}
    steps:
      - uses: actions/checkout@v4
      - id: names
        run: |
          version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -n 1)
          if [ "$GITHUB_REF_TYPE" = tag ]; then tools/check-tag "$GITHUB_REF_NAME"; fi
          printf '%s\n' "version=$version" "image=ghcr.io/${GITHUB_REPOSITORY,,}" >>"$GITHUB_OUTPUT"
      # Unlike .ci/run, this includes the security advisories.
      - run: tools/supply

  test:
    needs: check
    uses: ./.github/workflows/ci.yml

  build:
    needs: check
    strategy:
      matrix:
        include:
          - { runner: ubuntu-24.04, arch: amd64 }
          - { runner: ubuntu-24.04-arm, arch: arm64 }
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v4
      # With the C library of Debian 12, the program also runs on Ubuntu 22.04 and RHEL 9.
      - name: Build the packages
        run: |
          docker run --rm -v "$PWD:/src" -w /src -e CI -e HOMEPAGE="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" \
            rust:1.100-bookworm sh -ec 'git config --global --add safe.directory /src; make dist'
          sudo chown -R "$USER" target
      - name: Build the images, and start each one
        env:
          IMAGE_NAME: ${{ needs.check.outputs.image }}
          SUFFIX: ${{ needs.check.outputs.version }}-${{ matrix.arch }}
        run: |
          images=()
          for major in $(tools/versions); do
            images+=("$IMAGE_NAME:$major-$SUFFIX")
            PG=$major IMAGE=${images[-1]} tools/image target/release/howdah \
              --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY"
            docker run -d --name trial --network none --tmpfs /var/lib/postgresql -e POSTGRES_PASSWORD=trial "${images[-1]}"
            docker exec trial howdah ready --wait 120
            docker rm --force trial
          done
          docker save "${images[@]}" | gzip >"target/images-${{ matrix.arch }}.tar.gz"
      - uses: actions/upload-artifact@v4
        with:
          name: build-${{ matrix.arch }}
          path: |
            target/dist/postgresql-howdah*
            target/images-*.tar.gz
          if-no-files-found: error

  publish:
    if: github.ref_type == 'tag'
    needs: [check, test, build]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
      IMAGE_NAME: ${{ needs.check.outputs.image }}
      VERSION: ${{ needs.check.outputs.version }}
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          path: target
          merge-multiple: true
      - name: Publish the images
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for file in target/images-*.tar.gz; do docker load --input "$file"; done
          for major in $(tools/versions); do
            image=$IMAGE_NAME:$major-$VERSION
            for arch in amd64 arm64; do docker push "$image-$arch"; done
            docker buildx imagetools create --tag "$image" --tag "$IMAGE_NAME:$major" "$image"-{amd64,arm64}
          done
      - name: Publish the chart, which names the published image
        run: |
          sed -i "s|^image: howdah:17|image: $IMAGE_NAME:17-$VERSION|" deploy/kubernetes/values.yaml
          grep -q "^image: $IMAGE_NAME" deploy/kubernetes/values.yaml
          cp LICENSE deploy/kubernetes/
          helm package --destination target/dist deploy/kubernetes
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm push target/dist/*.tgz "oci://$IMAGE_NAME/charts"
      - name: Publish the packages
        run: |
          (cd target/dist && sha256sum -- * | tee ../SHA256SUMS)
          tools/check-tag "$GITHUB_REF_NAME" >target/notes.md
          gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file target/notes.md target/dist/* target/SHA256SUMS

  manual:
    needs: publish
    runs-on: ubuntu-24.04
    permissions:
      contents: read
      id-token: write
      pages: write
    environment:
      name: github-pages
      url: ${{ steps.deploy.outputs.page_url }}
    steps:
      - uses: actions/checkout@v4
      - run: make docs
      - uses: actions/upload-pages-artifact@v3
        with:
          path: target/book
      - id: deploy
        uses: actions/deploy-pages@v4
