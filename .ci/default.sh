# The gates of the default tier, besides `build` and `test`. Their seeds are fixed.
#
# Cargo recompiles a dependency for each set of features. These gates select the whole workspace and a test or example target,
# which always resolves to the same set.

# These run after `test`, beside `compat`.
readonly TEST_GATES=(unit own_parts listings readme power_loss)
# These run beside `build`, which leaves them little CPU time.
readonly QUICK_GATES=(lock no_tokio)
# These run beside the tests, which often wait. The gates that download are early, and `test` gets Cargo's lock first.
readonly BACKGROUND_GATES=(fmt alerts python build_rest clippy documented)

# Targets that a plain `cargo test` skips, because they are slow to compile.
readonly OPT_IN=(--test examples --test counters --test http --test smol --test sqlite)
# Those that `--full` runs with their ignored tests. This tier runs only the parts in `unit` and `power_loss`.
readonly FULL_OPT_IN=(--lib --test nodes --test mixed_builds --test wrapped_stores --test power_loss)

gate_lock() { # The lock files are up to date.
  local workspace
  step cargo tree --workspace --locked >/dev/null
  for workspace in stores/rocksdb tests/bench/versus tests/tools/fuzzing/fuzz; do
    step cargo update --workspace --locked --manifest-path "$workspace/Cargo.toml"
  done
}

gate_fmt() { # Rust code is formatted.
  cargo fmt --all --check
}

gate_no_tokio() { # The core depends on tokio only through its feature; the snapshot store and the smol example not at all.
  local tree
  tree=$(cargo tree -p openconsensus -p openconsensus-snapshot-store -p smol-cluster -e normal --no-default-features)
  if grep -qw tokio <<<"$tree"; then
    printf 'tokio is a dependency without its feature:\n%s\n' "$tree"
    return 1
  fi
}

gate_build_rest() { # The builds of the gates that follow `test`, so that they use its idle time.
  step cargo test --workspace --no-run --lib --test http --test sqlite --test power_loss --test programs
  step build_binaries map kv lease shards
}

gate_clippy() { # Every target passes clippy.
  use_clippy_target
  step lint --all-targets
  step lint "${OPT_IN[@]}" "${FULL_OPT_IN[@]}" --test sim
}

gate_documented() { # The programs of the last release's manual compile unedited. Clippy, to reuse the artifacts of its gate.
  use_clippy_target
  lint --test documented --test programs
}

gate_tidy() { # Architecture rules, size limits and links. Part of `test` and `ignored`; listed so that it can run alone.
  cargo test --workspace --test tidy -- --include-ignored
}

gate_unit() { # The unit tests that `test` omits: those of the service, kv and the harness.
  cargo test --workspace --no-fail-fast --lib --config "target.'cfg(all())'.runner = '.ci/opt-in-lib'"
}

gate_own_parts() { # The SQLite and HTTP examples, which applications copy, pass their conformance suites.
  cargo test --workspace --no-fail-fast --test http --test sqlite
}

gate_listings() { # The doc tests that `test` omits, among them the listings of the guide.
  RUSTDOC=$PWD/.ci/opt-in-doc cargo test --workspace --no-fail-fast --doc
}

gate_readme() { # The README's program runs without a warning, finds its write again in a second run, and names the cause of a mistake.
  local program=$PWD/target/debug/map directory=target/ci/readme previous
  build_binaries map
  rm -rf "$directory" && mkdir -p "$directory"
  for previous in None 'Some("world")'; do
    (cd "$directory" && "$program") >"$directory/output" 2>&1
    diff "$directory/output" <(echo "replaced $previous" && printf 'node %s reads Some("world")\n' 1 2 3)
  done
  # With other ports, and then without the data of the node that writes, it must fail and name the cause.
  (cd "$directory" && ! "$program" 7430) >"$directory/output" 2>&1
  grep 'a write has waited.*127.0.0.1:7421' "$directory/output"
  rm -r "$directory/map-data/2"
  (cd "$directory" && ! "$program") >"$directory/output" 2>&1
  grep '^Error: this node has lost its data' "$directory/output"
}

gate_power_loss() { # Every store passes its suite on the supplied disk, survives a kill and then a power loss, and notices lost files.
  # The suite of fjall takes the longest.
  step cargo test --workspace --test it -- --ignored conforms_on_the_supplied_disk &
  step cargo test --workspace --test power_loss
  wait $!
}

gate_alerts() { # The alert rules are valid, and fire at their thresholds. `ignored` runs them on real clusters.
  need_promtool
  step promtool check rules examples/*/alerts.yml
  step promtool test rules examples/*/alerts.test.yml
}

gate_python() { # All Python passes ruff and mypy.
  local directory
  need_python_stubs
  step ruff check --no-cache --config .ci/ruff.toml
  git ls-files -z '*.py' | step xargs -0 ruff format --no-cache --config .ci/ruff.toml --diff
  for directory in $(git ls-files '*.py' | xargs dirname | sort -u); do
    step mypy --strict --follow-imports silent --cache-dir "$TOOLS/mypy" "$directory"/*.py
  done
}

gate_compat() { # The programs open the data of each release.
  need_programs
  # One at a time, because the data names its ports.
  cargo test --workspace --test programs -- --test-threads 1 --skip rolling::
}
