# Steps, tools and builds that several gates share.

readonly TOOLS=$PWD/target/tools
readonly CLIPPY_RUSTC=$PWD/.ci/clippy-rustc

# Runs a command on which the rest of the gate does not depend. If it fails, the gate continues, and fails at its end.
step() {
  local code
  # Bash would ignore `set -e` in a condition.
  set +e
  (
    set -e
    "$@"
  )
  code=$?
  set -e
  if [ "$code" != 0 ]; then printf 'step failed with exit code %s: %s\n' "$code" "$*" >>"$FAILED_STEPS"; fi
}

# Unpacks promtool from Debian's package, unless it is in PATH. Needs no root, and starts no server.
need_promtool() {
  export PATH=$PATH:$TOOLS/usr/bin
  if command -v promtool >/dev/null; then return; fi
  local apt=(apt-get -qq -o "Dir::State::Lists=$TOOLS/apt" -o "Dir::Cache=$TOOLS/apt")
  mkdir -p "$TOOLS/apt/partial"
  "${apt[@]}" update
  # Newer releases of Debian package it separately.
  (cd "$TOOLS/apt" && { "${apt[@]}" download promtool 2>/dev/null || "${apt[@]}" download prometheus; })
  dpkg-deb --fsys-tarfile "$TOOLS"/apt/prom*.deb | tar -x -C "$TOOLS" ./usr/bin/promtool
  rm -r "$TOOLS/apt"
}

# Installs Debian's Chromium and its driver, unless a driver is in PATH. Unlike the other tools, they need root.
need_chromium() {
  if command -v chromedriver >/dev/null; then return; fi
  [ "$EUID" = 0 ] || skip "chromedriver is not in PATH, and only root can install the packages chromium and chromium-driver"
  apt-get -qq update
  DEBIAN_FRONTEND=noninteractive apt-get -qq install -y --no-install-recommends chromium chromium-driver fonts-dejavu-core
}

# Installs etcd, the Kubernetes control plane and kubectl from conda-forge. Starts no server.
need_kubernetes() {
  local version=1.34
  local prefix=$TOOLS/kubernetes-$version
  export PATH=$prefix/bin:$PATH
  if [ -x "$prefix/bin/kube-apiserver" ]; then return; fi
  micromamba create -qy -p "$prefix" -c conda-forge etcd kubernetes-{server,client}="$version"
}

# Installs etcd from conda-forge, unless it is in PATH. Starts no server.
need_etcd() {
  export PATH=$PATH:$TOOLS/etcd/bin
  if command -v etcd >/dev/null; then return; fi
  micromamba create -qy -p "$TOOLS/etcd" -c conda-forge etcd
}

# Installs actionlint from conda-forge, unless it is in PATH.
need_actionlint() {
  local version=1.7.12
  local prefix=$TOOLS/actionlint-$version
  export PATH=$PATH:$prefix/bin
  if command -v actionlint >/dev/null; then return; fi
  micromamba create -qy -p "$prefix" -c conda-forge actionlint="$version"
}

# Prints the workspace's `rust-version`.
oldest_rust() {
  sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml
}

# Selects a Cargo and a compiler of the workspace's `rust-version`. Unless those in PATH are, it installs them from conda-forge.
need_oldest_rust() {
  local version prefix
  version=$(oldest_rust)
  if rustc --version | grep -F "rustc $version."; then return; fi
  prefix=$TOOLS/rust-$version
  if [ ! -x "$prefix/bin/rustc" ]; then
    # Without dependencies: the system has a C compiler.
    micromamba create -qy --no-deps -p "$prefix" -c conda-forge {rust,"rust-std-$(rustc --print host-tuple)"}="$version"
  fi
  export PATH=$prefix/bin:$PATH RUSTC=$prefix/bin/rustc
  rustc --version
}

# Installs cargo-deny from conda-forge, unless it is in PATH.
need_cargo_deny() {
  local version=0.19
  local prefix=$TOOLS/cargo-deny-$version
  export PATH=$PATH:$prefix/bin
  if command -v cargo-deny >/dev/null; then return; fi
  micromamba create -qy -p "$prefix" -c conda-forge cargo-deny="$version"
}

# Installs RocksDB and libclang from conda-forge, and makes the crate `rocksdb` link that instead of compiling its C++.
need_rocksdb() {
  local version prefix
  version=$(sed -n '/^name = "librocksdb-sys"/{n;s/.*+\(.*\)"/\1/p}' stores/rocksdb/Cargo.lock)
  prefix=$TOOLS/rocksdb-$version
  [ -e "$prefix/lib/librocksdb.so" ] || micromamba create -qy -p "$prefix" -c conda-forge rocksdb="$version" libclang
  # That libclang has no standard headers.
  BINDGEN_EXTRA_CLANG_ARGS=-I$(cc -print-file-name=include)
  export BINDGEN_EXTRA_CLANG_ARGS ROCKSDB_LIB_DIR=$prefix/lib LIBCLANG_PATH=$prefix/lib LD_LIBRARY_PATH=$prefix/lib
}

need_python_packages() {
  [ -x "$TOOLS/venv/bin/pip" ] || python3 -m venv "$TOOLS/venv"
  export PATH=$TOOLS/venv/bin:$PATH
  pip install --quiet --disable-pip-version-check -r .ci/requirements.txt
}

# Generates the gRPC stubs of the Python clients from the schemas.
need_python_stubs() {
  local directory stubs=$TOOLS/stubs
  need_python_packages
  rm -rf "$stubs" && mkdir "$stubs"
  export PYTHONPATH=$stubs MYPYPATH=$stubs PYTHONPYCACHEPREFIX=$TOOLS/pycache
  for directory in service/proto examples/{kv,shards}/proto; do
    python -m grpc_tools.protoc -I "$directory" --{python,grpc_python,mypy,mypy_grpc}_out="$stubs" "$directory"/*.proto
  done
}

# With a test target, Cargo resolves the same features as for the tests, and reuses their build.
build_binaries() {
  cargo build --workspace --test guide "${@/#/--bin=}"
}

need_programs() {
  build_binaries kv lease shards
  export KV=$PWD/target/debug/kv LEASE=$PWD/target/debug/lease SHARDS=$PWD/target/debug/shards
}

# Linters have a target directory of their own, so that they do not wait for the lock of a build.
use_lint_target() {
  seed_target target/lint
  export CARGO_TARGET_DIR=$PWD/target/lint
}

builds_with_clippy() {
  [ "${RUSTC_WORKSPACE_WRAPPER:-}" = "$CLIPPY_RUSTC" ]
}

# Copies the compiled packages of the profile directory $1 into $2. The compiler replaces its large outputs instead of changing them, so
# hard links suffice for those.
copy_build() {
  local large=(-type f -size +64k '(' -name '*.rlib' -o -name '*.rmeta' -o -executable ')') to
  to=$(realpath "$2")
  (cd "$1" && find build ! '(' "${large[@]}" ')' -print0 | tar -c --null --no-recursion --format posix -T - | tar -x -C "$to")
  (cd "$1" && find build "${large[@]}" -exec cp -al --parents -t "$to" {} +)
}

# Selects the target directory for `lint`. A build with clippy is copied, so that only the targets that it lacks remain.
use_clippy_target() {
  if ! builds_with_clippy; then
    use_lint_target
    return
  fi
  local from=target/debug to=target/clippy/debug
  rm -rf "$to" && mkdir -p "$to"
  (
    flock 9
    copy_build "$from" "$to"
  ) 9>>"$from/.cargo-build-lock"
  export CARGO_TARGET_DIR=$PWD/target/clippy
}

# Fails if clippy or Cargo warns of the workspace's targets that the arguments select.
lint() {
  # Unlike `-D warnings`, this also judges the targets that are already built, and does not rebuild them.
  if builds_with_clippy; then
    CARGO_BUILD_WARNINGS=deny LINT_ONLY=1 cargo build --workspace --keep-going "$@"
  else
    CARGO_BUILD_WARNINGS=deny cargo clippy --workspace --keep-going "$@"
  fi
}

# Creates the target directory $1 for the linters or another source tree, with the third-party crates that are already compiled.
seed_target() {
  local from=target/debug to=$1/debug
  if [ -d "$to" ] || [ ! -d "$from" ]; then return; fi
  mkdir -p "$to"
  (
    # Cargo's own lock, because another gate may be building.
    flock 9
    copy_build "$from" "$to"
  ) 9>>"$from/.cargo-build-lock"
  # Cargo identifies workspace crates by relative path, so it could mistake ours for those of the other tree.
  cargo metadata --no-deps --format-version 1 |
    python3 -c 'import json, sys; print(*(it["name"] for it in json.load(sys.stdin)["packages"]))' | (cd "$to/build" && xargs rm -rf)
}

# Ends the gate without a result, and says why.
skip() {
  printf 'skipped: %s\n' "$1"
  exit "$SKIPPED"
}
