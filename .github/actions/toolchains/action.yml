name: toolchains
description: Selects the programs that .ci/run needs and does not install

runs:
  using: composite
  steps:
    - uses: actions/setup-python@v6
      with:
        python-version: "3.15"
    - uses: actions/setup-java@v5
      with:
        distribution: temurin
        java-version: "25"
    - uses: actions/setup-go@v6
      with:
        go-version: "1.27"
        cache: false # root builds the programs, with another cache
    - uses: actions/setup-node@v5
      with:
        node-version: "26"
    - uses: mamba-org/setup-micromamba@v2
      with:
        micromamba-binary-path: ${{ runner.temp }}/bin/micromamba
    # The runner's own Maven, which may be older, gets this release from Maven's repository.
    - shell: bash
      working-directory: ${{ runner.temp }}
      env:
        VERSION: 3.10.3
      run: |
        mvn -q dependency:copy -Dartifact="org.apache.maven:apache-maven:$VERSION:tar.gz:bin" -DoutputDirectory=.
        tar -xzf "apache-maven-$VERSION-bin.tar.gz"
        printf '%s\n' "$PWD/apache-maven-$VERSION/bin" "$PWD/bin" >> "$GITHUB_PATH"
