name: toolchains
description: Installs the toolchains that scripts/install.sh requires, except Rust.

runs:
  using: composite
  steps:
    - uses: actions/setup-go@v6
      with:
        go-version: "1.27"
        cache: false
    - uses: actions/setup-java@v6
      with:
        distribution: temurin
        java-version: 25
    - uses: actions/setup-node@v7
      with:
        node-version: 26
    - uses: mamba-org/setup-micromamba@v2
      with:
        micromamba-binary-path: /usr/local/bin/micromamba
    # The builds of actions/setup-python need a newer C library than the release's container has.
    - name: Install Python
      shell: bash
      run: |
        version=$(<.python-version)
        micromamba create -q -y -p "$RUNNER_TEMP/python" -c conda-forge "python=$version"
        mkdir "$RUNNER_TEMP/bin"
        ln -s "$RUNNER_TEMP"/python/bin/{python3,"python$version"} "$RUNNER_TEMP/bin"
        echo "$RUNNER_TEMP/bin" >>"$GITHUB_PATH"
    # conda-forge has an older Maven, which fetches the required one.
    - name: Install Maven
      shell: bash
      run: |
        version=3.10.3
        micromamba create -q -y -p "$RUNNER_TEMP/maven" -c conda-forge --no-deps maven
        cd "$RUNNER_TEMP"
        maven/bin/mvn -B -q dependency:copy -DoutputDirectory=. "-Dartifact=org.apache.maven:apache-maven:$version:tar.gz:bin"
        tar -xzf "apache-maven-$version-bin.tar.gz"
        echo "$RUNNER_TEMP/apache-maven-$version/bin" >>"$GITHUB_PATH"
