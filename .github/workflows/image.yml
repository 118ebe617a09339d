name: image

on:
  push:
    tags: ["v*"]
  pull_request:
    paths: [Dockerfile, .dockerignore, "charts/**", .github/workflows/image.yml]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  image-and-chart:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
      - uses: azure/setup-helm@v4
        with:
          version: v4.2.0
      - run: helm lint --strict charts/ottla
      - run: helm package charts/ottla --destination dist
      - run: echo "IMAGE=ottla:$(helm show chart charts/ottla | sed -n 's/^version. //p')" >> "$GITHUB_ENV"
      - run: docker build --tag "$IMAGE" .
      - name: Start a node in the image
        run: |
          docker run --detach --name ottla --read-only --tmpfs /tmp --volume ottla:/data "$IMAGE"
          docker exec ottla ottla health -w --exit-when-healthy --timeout 60
      - run: docker save --output dist/ottla-image.tar "$IMAGE"
      - uses: actions/upload-artifact@v4
        with:
          name: image-and-chart
          path: dist
          if-no-files-found: error
