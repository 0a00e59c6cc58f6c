# The gates that `.ci/run --full` adds.

# These leave much of the CPU idle.
readonly FULL_WAITING_GATES=(nemesis python_clients browser systemd kubernetes processes ignored)
# These run beside the waiting gates at a low priority, so they must not build in target/debug.
readonly FULL_BUILD_GATES=(doc core grpc service cross msrv nightly unlocked package licences advisories workflows)
# These run last, because they would starve a gate of low priority until it times out.
readonly FULL_BUSY_GATES=(samples opt_in shards liveness scorecard scorecard_full slow_targets upgrade clusters benchmarks rocksdb lmdb single_threaded model simulation fresh demo breaks)

# The size of each randomized run; tests/internal/README.md describes longer ones. A failure prints the command that reproduces it.
readonly ENGINE_SEEDS=5000
readonly DRIVER_SEEDS=1000 DIFFERENTIAL_SEEDS=60 PROPERTY_SEEDS=300 IMPORT_SEEDS=200 CALL_SEEDS=20 USEFUL_WORK_SEEDS=10 SURVIVOR_SEEDS=250 CLUSTER_SEEDS=(1 2 3)
readonly KV_SECONDS=30 SHARDS_SECONDS=75 LEASE_SECONDS=15 WITNESS_SECONDS=20
# That many consecutive seeds have each mistake once. The listed seeds have found bugs.
readonly ROLLOUTS=17 ROLLOUT_SEEDS=(41 56 175 279)
# That many consecutive seeds have each kind of directory in each place.
readonly STRAYS=28
# That many consecutive seeds have each legitimate operation on a reused machine.
readonly REUSES=4
# Every nth mutant of tests/tools/mutation/breaks is applied.
readonly EVERY_BREAK=24
# The release from which the gate `upgrade` starts.
readonly PREVIOUS_RELEASE=${PREVIOUS_RELEASE:-0fd09305}
# The last release whose messages a node rejects, so that it is upgraded by a full stop.
readonly OLD_MESSAGES_RELEASE=7e23658
# The gates that need speed share one optimized build.
readonly OPTIMIZED=(--release -p openconsensus-internal-tests -p kv -p shards --test model)

# Tests that need the CPU to themselves, because a starved leader would step down.
readonly ALONE=(
  crowds::stalled_client_blocks_no_writes_and_is_disconnected
)

gate_doc() { # Every public item is documented and every link resolves.
  use_lint_target
  RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps
}

gate_opt_in() { # The small examples, with their golden data and conformance tests.
  cargo test --workspace --no-fail-fast "${OPT_IN[@]}" -- --include-ignored --skip _a_release
}

gate_python_clients() { # The Python clients work with the programs.
  local directory
  need_python_stubs
  need_programs
  for directory in service/python examples/*/python; do
    step python -m unittest discover -s "$directory"
  done
}

gate_browser() { # The dashboards tell the truth in Chromium: on a lost quorum or zone, a partition, a hung, removed or waiting node, and on a phone.
  need_chromium
  need_programs
  SCREENSHOTS=$PWD/target/ci/browser python3 -B -m unittest discover -s tests/tools/browser
}

gate_samples() { # A few seeds of the engine and driver simulators, beyond those in `test`.
  build_binaries simulate simulate_driver
  step target/debug/simulate --from 100 --seeds 50
  step target/debug/simulate_driver --seeds 10
}

gate_nemesis() { # A few seconds of kills, pauses and partitions on the processes of each program, two wrong rollouts, a wrong restore, and a rehearsed one.
  local program
  build_binaries openconsensus-nemesis lease
  for program in kv kv-witness lease shards; do
    step target/debug/openconsensus-nemesis --against "$program" --seconds 6 --seed 1
  done
  # One wipes the nodes and turns TLS on, and one restarts them in a cut network.
  step target/debug/openconsensus-nemesis rollouts 1 6 --stall-seconds 4
  # A backup is restored on the machine of a failed member.
  step target/debug/openconsensus-nemesis strays 0 --stall-seconds 2
  # Another cluster runs on a retired machine.
  step target/debug/openconsensus-nemesis reuse 0 --stall-seconds 2
}

gate_shards() { # The short simulations of shards.
  cargo test --workspace --test sim
}

gate_conformance() { # The runs of the conformance suites that `test` ignores. Part of `ignored`; listed so that it can run alone.
  step cargo test --workspace --no-fail-fast --test conformance -- --ignored --skip with_many_seeds
  step cargo test --workspace --no-fail-fast --test it -- --ignored conform
}

gate_runbook() { # The commands of the operations manual work on kv processes. Part of `ignored`, which adds those for a full disk.
  # Each test runs a cluster with TLS, whose connections time out after a second.
  cargo test --workspace --test it -- --ignored operating:: --skip full --test-threads 3
}

gate_ignored() { # The tests that run long, mount a disk or need promtool.
  need_promtool
  step cargo test --workspace --no-fail-fast -- --ignored --skip=liveness:: "${ALONE[@]/#/--skip=}"
  step cargo test --workspace --test sim -- --ignored
  step cargo test --workspace --test it -- --ignored --test-threads 1 --exact "${ALONE[@]}"
  FUZZ_SCALE=10 step cargo test --workspace --test replay
}

gate_liveness() { # The long simulations of survivors, bursts, overload and slow nodes. With `ignored`, they could exceed a gate's time.
  cargo test --workspace --no-fail-fast -- --ignored liveness::
}

gate_scorecard() { # Routine operations cost no more than their ideals or than in the last release, and the tables are up to date.
  # An optimized build and its run take about half the CPU time of the run of a debug build.
  cargo run --release -p openconsensus-scorecard -- check
}

gate_scorecard_full() { # The scorecard's further cells, and all cells with all seeds.
  step cargo run --release -p openconsensus-scorecard -- check --full
  step cargo test --workspace --bin scorecard
}

gate_slow_targets() { # Mixed builds, nodes on the snapshot store, and all unit and power loss tests.
  cargo test --workspace --no-fail-fast "${FULL_OPT_IN[@]}" -- --include-ignored
}

# Builds the program $2 of release $1, in target/released/$1.
build_release() {
  local tree=$PWD/target/released/$1
  if ! git cat-file -e "$1^{commit}" 2>/dev/null; then
    printf 'commit %s is not in the git history; in a shallow clone, run: git fetch --unshallow\n' "$1" >&2
    return 1
  fi
  mkdir -p "$tree"
  git archive "$1" | tar -x -C "$tree"
  seed_target "$tree/target"
  (cd "$tree" && cargo build --locked -p "$2" --target-dir target)
}

gate_upgrade() { # Upgrades under load, and the released data that `compat` omits.
  need_programs
  SUPERSEDED_DATA=1 step cargo test --workspace --test programs data:: -- --test-threads 1
  local released=$PWD/target/released/$PREVIOUS_RELEASE/target/debug
  build_release "$OLD_MESSAGES_RELEASE" kv
  RELEASED_KV=$PWD/target/released/$OLD_MESSAGES_RELEASE/target/debug/kv \
    step cargo test --workspace --test programs rolling::a_full_stop -- --nocapture
  build_release "$PREVIOUS_RELEASE" kv
  RELEASED_KV=$released/kv step cargo test --workspace --test programs rolling::a_rolling -- --nocapture
  build_release "$PREVIOUS_RELEASE" sqlite-cluster
  RELEASED_SQLITE=$released/sqlite-cluster step cargo test --workspace --test sqlite _a_release -- --ignored
}

gate_systemd() { # The manual's steps install a valid unit, whose command forms a cluster as its user. No systemd runs it.
  local as_root=()
  command -v systemd-analyze || skip "systemd-analyze is not installed"
  if [ "${GITHUB_ACTIONS:-}" ]; then as_root=(sudo); elif [ "$EUID" != 0 ]; then skip "only root can run a node as another user"; fi
  need_programs
  "${as_root[@]}" .ci/systemd "$LEASE"
}

gate_kubernetes() { # The manual's procedures lose no write under the real controllers of Kubernetes, with a stand-in for the kubelet.
  need_kubernetes
  need_programs
  tests/tools/kubernetes/run
}

gate_clusters() { # Random faults on clusters under load.
  local seed
  for seed in "${CLUSTER_SEEDS[@]}"; do
    SEED=$seed step cargo test --workspace --test cluster churn -- --include-ignored
  done
}

# Runs the nemesis on each program with the seed $1.
run_nemesis() {
  build_binaries openconsensus-nemesis lease
  step target/debug/openconsensus-nemesis --seconds "$KV_SECONDS" --seed "$1"
  step target/debug/openconsensus-nemesis --against kv-witness --seconds "$WITNESS_SECONDS" --seed "$1"
  step target/debug/openconsensus-nemesis --against shards --seconds "$SHARDS_SECONDS" --seed "$1"
  step target/debug/openconsensus-nemesis --against lease --seconds "$LEASE_SECONDS" --seed "$1"
  # These two mostly wait, so they run concurrently.
  step target/debug/openconsensus-nemesis rollouts "$1" --count "$ROLLOUTS" &
  step target/debug/openconsensus-nemesis strays "$1" --count "$STRAYS"
  wait $!
  step target/debug/openconsensus-nemesis reuse "$1" --count "$REUSES" --stall-seconds 2
}

gate_processes() { # Five processes each of kv, shards and lease stay linearizable under kills, pauses and partitions. Rollouts keep the quorum.
  run_nemesis 1
  step target/debug/openconsensus-nemesis rollouts "${ROLLOUT_SEEDS[@]}"
}

gate_benchmarks() { # Every benchmark builds and runs, and overloaded nodes keep their memory limits. No time is checked.
  need_etcd
  (
    # A separate workspace that shares the target directory.
    cd tests/bench/versus
    export CARGO_TARGET_DIR=../../../target
    step cargo tree --locked >/dev/null
    step cargo fmt --all --check
    step cargo clippy --workspace --all-targets -- -D warnings
    # The targets that have tests. The smoke run builds the others.
    step cargo test --workspace --lib --bin log_stores --bin openconsensus-schemas
  )
  step tests/bench/run --smoke
  # The smoke run has built this program. Only a durable log lets a follower return.
  step target/debug/memory --seconds 5
  step target/debug/memory --seconds 8 --log wal --scenario returning
}

# Runs the manual's RocksDB program as a user's project in the directory $1: from a git URL, and then from the package.
use_rocksdb_crate() {
  local name source git="git = \"file://$1/repository\"" runs=0
  mkdir -p "$1"/{repository,package,user/src}
  git ls-files -z --cached --others --exclude-standard | tar -c --null --ignore-failed-read -T - | tar -x -C "$1/repository"
  cd "$1/repository"
  git init -q && git add -A && git -c user.name=ci -c user.email=ci@example.invalid commit -qm 'The working tree'
  cd stores/rocksdb
  cargo package --no-verify --exclude-lockfile --target-dir "$1"
  tar -xzf "$1"/package/*.crate -C "$1/package" --strip-components 1
  ls "$1"/package/{README.md,LICENSE-MIT,LICENSE-APACHE}
  check_markdown_links "$1"/package/*.md
  cp Cargo.lock "$1/user" && cp examples/three_nodes.rs "$1/user/src/main.rs"
  cd "$1/user"
  for source in "$git" 'path = "../package"'; do
    cat >Cargo.toml <<END
package = { name = "rocksdb-user", edition = "2024" }
profile.dev = { debug = false, incremental = false, package.crc32fast.opt-level = 2 }
[dependencies]
openconsensus = { $git, features = ["msgpack", "tokio"] }
openconsensus-network-grpc = { $git }
openconsensus-rocksdb = { $source, default-features = false }
tokio = { version = "1", features = ["rt-multi-thread", "macros"] }
[patch.crates-io]
END
    if [ "$source" != "$git" ]; then
      for name in openconsensus{,-store-common,-store-state,-wal}; do printf '%s.%s\n' "$name" "$git" >>Cargo.toml; done
    fi
    runs=$((runs + 1))
    cargo run | grep "node 3 reads $runs"
  done
}

# Links a program in the directory $1 that turns on every feature of `rocksdb` but `bindgen-static`, which excludes the `bindgen-runtime` of the crate.
use_rocksdb_features() {
  mkdir -p "$1/src" && cp stores/rocksdb/Cargo.lock "$1"
  echo 'fn main() { openconsensus_rocksdb::rocksdb::Options::default(); }' >"$1/src/main.rs"
  cat >"$1/Cargo.toml" <<END
package = { name = "rocksdb-features", edition = "2024" }
profile.dev = { debug = false, incremental = false, package.crc32fast.opt-level = 2 }
[dependencies]
openconsensus-rocksdb = { path = "$PWD/stores/rocksdb" }
rocksdb = { version = "*", features = ["io-uring", "jemalloc", "lto", "mt_static", "multi-threaded-cf", "rtti", "serde1", "valgrind"] }
END
  cargo run --manifest-path "$1/Cargo.toml"
}

gate_rocksdb() { # The RocksDB crate passes its lints and tests, keeps its limits while a node is replaced, and works with the features of `rocksdb`, from a git URL and from its package.
  local scratch crate=(--manifest-path stores/rocksdb/Cargo.toml --workspace --no-default-features --locked)
  need_rocksdb
  # Outside the repository, whose workspace would claim the user's project.
  scratch=$(mktemp -d)
  export CARGO_TARGET_DIR=$PWD/target
  # The README's commands must need neither C++ nor libclang.
  step test "$(grep -cE '^name = "(librocksdb|clang)-sys"' Cargo.lock)" = 0
  step cargo fmt --manifest-path stores/rocksdb/Cargo.toml -p openconsensus-rocksdb -p rocksdb-replace --check
  step cargo clippy "${crate[@]}" --all-targets -- -D warnings
  RUSTDOCFLAGS="-D warnings" step cargo doc "${crate[@]}" --no-deps
  # The suites open thousands of databases, for each of which glibc would map 40 MiB afresh.
  MALLOC_MMAP_MAX_=0 MALLOC_TRIM_THRESHOLD_=1000000000 MALLOC_ARENA_MAX=1 step cargo test "${crate[@]}" --test it -- --include-ignored
  step cargo test "${crate[@]}" --lib
  SEED=$CI_SEED step cargo test "${crate[@]}" --test it programs::
  # Another crate of the program may turn on any feature of `rocksdb`. Only this one changes its types.
  step cargo test "${crate[@]}" --features rocksdb/multi-threaded-cf --test it -- --skip conformance::
  step cargo build "${crate[@]}" --bins --examples
  step target/debug/rocksdb-replace 200 "$scratch/replace"
  step use_rocksdb_features "$scratch/features"
  step use_rocksdb_crate "$scratch"
  rm -rf "$scratch"
}

gate_lmdb() { # The suites pass a correct log and state on LMDB, and fail logs that lose data.
  cd tests/tools/lmdb
  export CARGO_TARGET_DIR=../../../target
  step cargo fmt --check
  step cargo clippy --locked --all-targets -- -D warnings
  step cargo test --locked
}

gate_core() { # The core builds without features, and with each feature alone. The suites build without the simulators.
  use_lint_target
  local feature
  step cargo check -p openconsensus --no-default-features
  for feature in serde postcard msgpack tokio smol metrics; do
    step cargo check -p openconsensus --features "$feature"
  done
  step cargo clippy -p openconsensus-tests --lib --no-default-features -- -D warnings
  # Its links must also resolve without features, and in single-threaded mode.
  RUSTDOCFLAGS="-D warnings" step cargo doc -p openconsensus --no-deps
  RUSTDOCFLAGS="-D warnings" step cargo doc -p openconsensus --no-deps --features single-threaded,smol,tokio
}

gate_grpc() { # The gRPC network builds without TLS. In workspace builds, kv enables it.
  use_lint_target
  step cargo clippy -p openconsensus-network-grpc --all-targets -- -D warnings
  RUSTDOCFLAGS="-D warnings" step cargo doc -p openconsensus-network-grpc --no-deps
}

gate_service() { # The service crate builds without its features, and with the command line but no TLS.
  use_lint_target
  step cargo clippy -p openconsensus-service --no-default-features -- -D warnings
  step cargo clippy -p openconsensus-service --no-default-features --features cli -- -D warnings
}

gate_single_threaded() { # A node runs on one thread with stores that are neither Send nor Sync.
  step cargo test -p openconsensus --features single-threaded,smol,tokio
  step cargo check -p openconsensus-memstore --features single-threaded
  step cargo check -p openconsensus-tests --lib --features openconsensus/single-threaded
  step cargo run -p openconsensus-internal-tests --features single-threaded --bin check_runtimes
  # With gRPC, the build fails with one error, which names the feature.
  local errors
  errors=$(cargo check -p openconsensus-network-grpc --features openconsensus/single-threaded 2>&1) && return 1
  grep 'does not support the feature' <<<"$errors"
  grep 'due to 1 previous error' <<<"$errors"
}

gate_cross() { # The libraries and programs compile for macOS and Windows.
  .ci/cross
}

# Prints Cargo's arguments for the workspace's published crates, with all features but `single-threaded`, which gRPC rejects.
published_crates() {
  cargo metadata --no-deps --format-version 1 | python3 -c '
import json, sys
for crate in json.load(sys.stdin)["packages"]:
    if crate["publish"] != []:
        name = crate["name"]
        print(f"--package={name}", *(f"--features={name}/{f}" for f in crate["features"] if f != "single-threaded"))'
}

gate_msrv() { # The published crates build with the oldest Rust that they promise.
  need_oldest_rust
  published_crates | step xargs -r cargo build --locked --target-dir target/msrv
  need_rocksdb
  cargo build --manifest-path stores/rocksdb/Cargo.toml --no-default-features --locked --target-dir target/msrv
}

gate_nightly() { # The workspace and the fuzz targets compile on nightly Rust, which docs.rs and cargo-fuzz use.
  local installed
  installed=$(RUSTUP_AUTO_INSTALL=0 rustc +nightly --version) || skip "nightly Rust is not installed"
  printf '%s\n' "rustc $(oldest_rust)" "$installed" | sort --check=quiet --version-sort ||
    skip "$installed is older than the workspace's rust-version; run: rustup update nightly"
  export CARGO_TARGET_DIR=$PWD/target/nightly
  # Alone, because another crate could enable a feature that the core lacks.
  step cargo +nightly doc --locked -p openconsensus --no-deps
  step cargo +nightly check --locked --workspace
  step cargo +nightly check --locked --manifest-path tests/tools/fuzzing/fuzz/Cargo.toml
}

gate_unlocked() { # The workspace builds without Cargo.lock, with the newest dependencies that an application would get.
  local tree=target/unlocked/tree
  rm -rf "$tree" && mkdir -p "$tree"
  git ls-files -z --cached --others --exclude-standard ':!Cargo.lock' | tar -c --null --ignore-failed-read -T - | tar -x -C "$tree"
  seed_target target/unlocked
  cd "$tree"
  cargo build --workspace --lib --examples --target-dir ..
}

check_markdown_links() {
  if grep -nF '](../' "$@"; then
    printf 'these links lead out of their package; name those files without a link\n'
    return 1
  fi
}

# Renders the documentation from the packages in the target directory $1 alone, and checks its links.
check_packaged_docs() {
  local crate ci=$PWD/.ci tree=$1/unpacked
  mkdir "$tree" && cp Cargo.lock "$tree" && cd "$tree"
  printf '[workspace]\nresolver = "3"\nmembers = ["openconsensus*"]\n' >Cargo.toml
  # The same profile reuses the compiled dependencies.
  sed -n '/^\[profile\.dev/,/^$/p' "$ci/../Cargo.toml" >>Cargo.toml
  printf '[patch.crates-io]\n' >>Cargo.toml
  for crate in "$1"/package/*.crate; do
    tar -xzf "$crate"
    crate=$(basename "$crate" .crate)
    printf '%s.path = "%s"\n' "${crate%%-[0-9]*}" "$crate" >>Cargo.toml
  done
  step check_markdown_links openconsensus*/*.md
  # With those that the crates enable for each other, these are all features but `single-threaded`.
  RUSTDOC=$ci/docs-rs cargo doc --workspace --lib --no-deps --features=openconsensus/smol --features=openconsensus-service/{fjall,redb}
  python3 "$ci/dead_links.py" "$CARGO_TARGET_DIR/doc"
}

gate_package() { # Each library builds from its package, which has the README, the licences and no dead link. Nothing is published.
  local crates=(openconsensus openconsensus-{memstore,store-common,store-state,fjall,redb,snapshot-store,wal,migrate,network-grpc,service,tests})
  local crate target=$PWD/target/packages
  # Cargo assumes that a package is unchanged if its version is.
  rm -rf "$target" "${CARGO_HOME:-$HOME/.cargo}"/registry/src/-*/openconsensus*
  seed_target "$target"
  CARGO_TARGET_DIR=$target CARGO_PROFILE_DEV_DEBUG=0 cargo package --allow-dirty "${crates[@]/#/--package=}"
  for crate in "$target"/package/*.crate; do
    if [ "$(tar -tzf "$crate" | grep -cE '^[^/]+/(README.md|LICENSE-MIT|LICENSE-APACHE)$')" != 3 ]; then
      printf '%s lacks its README or a licence\n' "$crate"
      return 1
    fi
  done
  CARGO_TARGET_DIR=$target step check_packaged_docs "$target"
  rm -rf "$target"
}

# Runs `cargo deny check` with the arguments on the workspace and the RocksDB crate.
deny() {
  local manifest
  for manifest in Cargo.toml stores/rocksdb/Cargo.toml; do
    step cargo deny --manifest-path "$manifest" --workspace --locked check --config "$PWD/.ci/deny.toml" "$@"
  done
}

gate_licences() { # Every dependency of the workspace and the RocksDB crate, on every platform, has a licence that .ci/deny.toml allows.
  need_cargo_deny
  deny licenses
}

gate_advisories() { # None of those dependencies has a RustSec advisory. Without that database it is skipped, but fails on GitHub.
  need_cargo_deny
  if ! cargo deny fetch --config "$PWD/.ci/deny.toml" db; then
    [ "${GITHUB_ACTIONS:-}" ] || skip "the advisory database cannot be fetched, so no dependency was checked"
    return 1
  fi
  deny advisories
}

gate_workflows() { # The GitHub workflows pass actionlint.
  need_actionlint
  actionlint .github/workflows/*.yml
}

gate_model() { # Model checking within the small bounds.
  MODEL_BOUND=small cargo test "${OPTIMIZED[@]}" -- --include-ignored
}

# Runs the simulators of engines and whole nodes, with $1 added to each seed.
simulate() {
  # This also builds the simulators.
  cargo build "${OPTIMIZED[@]}"
  step target/release/simulate --from "$1" --seeds "$ENGINE_SEEDS"
  step target/release/simulate_driver --from $((1 + $1)) --seeds "$DRIVER_SEEDS"
  local -x SEEDS_AFTER=$1
  SEEDS=$DIFFERENTIAL_SEEDS step cargo test --workspace --test driver differential -- --nocapture
  SEEDS=$USEFUL_WORK_SEEDS step cargo test "${OPTIMIZED[@]}" --test driver random_plans -- --ignored --nocapture
  SEEDS=$SURVIVOR_SEEDS step cargo test "${OPTIMIZED[@]}" --test driver survivors -- --ignored --nocapture
  SEEDS=$PROPERTY_SEEDS step cargo test "${OPTIMIZED[@]}" --test driver -- histories_that_reach any_clocks a_verdict_is_found
  SEEDS=$IMPORT_SEEDS step cargo test "${OPTIMIZED[@]}" --test driver imports::
  SEEDS=$CALL_SEEDS step cargo test --workspace --test conformance delays::drawn
  # With more than one seed, the scenarios of shards also check that a seed reproduces its run.
  SEEDS=2 step cargo test --workspace --test sim
}

gate_simulation() { # Thousands of fixed seeds of the simulators.
  simulate 0
}

gate_fresh() { # The simulators, the other random tests and the nemesis, with seeds from CI_SEED.
  SEED=$CI_SEED step cargo test --workspace --test cluster churn -- --include-ignored
  FUZZ_SEED=$CI_SEED FUZZ_SCALE=10 step cargo test --workspace --test replay
  POWER_LOSS_SEED=$CI_SEED step cargo test --workspace --test power_loss
  SEED=$CI_SEED CONFORMANCE_SEED=$CI_SEED FJALL_SEED=$CI_SEED WAL_SEEDS=$CI_SEED step cargo test --workspace --test it -- \
    --include-ignored autopilot::simulation:: conformance:: corruption:: model::transactions crash::
  step simulate "$CI_SEED"
  step run_nemesis "$CI_SEED"
}

gate_demo() { # The README's demos lose no write; that of kv runs on a smaller input.
  cargo build "${OPTIMIZED[@]}" --bin kv --bin shards
  step target/release/kv demo --lines 5000
  step target/release/shards demo
  # The README builds each alone, with fewer features.
  use_lint_target
  step cargo check -p kv
  step cargo check -p shards
}

breaks() {
  seed_target target/breaks/target
  # Through Cargo, which pins the toolchain: otherwise rustup obeys the toolchain file of a dependency.
  cargo run -p openconsensus-mutation --bin breaks -- "$@"
}

gate_breaks() { # All mutants compile, and the tests catch the sample of them that CI_SEED selects.
  step breaks --check
  step breaks --every "$EVERY_BREAK" --sample "$CI_SEED"
}

# In neither tier, because its result depends on the branch.
gate_changed() {
  breaks --changed "${BASE:-origin/main}"
}
