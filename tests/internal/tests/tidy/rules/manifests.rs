//! The dependencies and settings in Cargo's manifests.

use toml::{Table, Value};

use crate::check::{Findings, check};
use crate::source::{Source, file};

/// The only dependencies of the core that may be mandatory.
const CORE_REQUIRED: &[&str] = &[
    "anyerror",
    "branches",
    "bytes",
    "crc32fast",
    "futures",
    "siphasher",
    "smallvec",
    "thiserror",
    "tracing",
];
/// Dependencies that a feature may add.
const CORE_OPTIONAL: &[&str] = &["metrics-facade", "postcard", "rmp-serde", "serde", "smol", "tokio"];

/// The value at a dotted key.
fn lookup<'a>(manifest: &'a Table, key: &str) -> Option<&'a Value> {
    let mut names = key.split('.');
    let first = manifest.get(names.next()?)?;
    names.try_fold(first, |value, name| value.get(name))
}

/// The entries of the tables with these `keys`, for all platforms.
fn dependencies<'a>(manifest: &'a Table, keys: &[&str]) -> Vec<(&'a String, &'a Value)> {
    let platforms = manifest.get("target").and_then(Value::as_table).into_iter().flat_map(Table::values);
    let scopes = platforms.filter_map(Value::as_table).chain([manifest]);
    scopes.flat_map(|scope| keys.iter().filter_map(|key| lookup(scope, key)?.as_table())).flatten().collect()
}

fn package<'a>(key: &'a str, dependency: &'a Value) -> &'a str {
    dependency.get("package").and_then(Value::as_str).unwrap_or(key)
}

pub(super) fn limits_the_core(source: &Source, found: &mut Findings) {
    if source.path != "openconsensus/Cargo.toml" {
        return;
    }
    for (key, dependency) in dependencies(&source.manifest, &["dependencies", "build-dependencies"]) {
        let name = package(key, dependency);
        if !CORE_REQUIRED.contains(&name) && !CORE_OPTIONAL.contains(&name) {
            found.add(1, format!("`{name}` is not among the dependencies that the core may have"));
        }
        if CORE_OPTIONAL.contains(&name) && dependency.get("optional") != Some(&Value::Boolean(true)) {
            found.add(1, format!("`{name}` must be optional"));
        }
    }
    if lookup(&source.manifest, "features.default")
        .and_then(Value::as_array)
        .is_some_and(|list| !list.is_empty())
    {
        found.add(1, "the core has no default features");
    }
}

#[test]
fn the_core_has_fixed_dependencies_and_no_default_features() {
    let path = "openconsensus/Cargo.toml";
    check(
        limits_the_core,
        &[
            (path, "[dependencies]\ntokio.workspace = true\n"),
            (path, "[dependencies]\nrand = '1'\n"),
            (path, "[dependencies]\nbytes = { package = 'rand' }\n"),
            (path, "[features]\ndefault = ['tokio']\n"),
        ],
        &[
            (path, "[dependencies]\ntokio = { workspace = true, optional = true }\n"),
            (path, "[dev-dependencies]\nmaplit.workspace = true\n"),
        ],
    );
}

#[test]
fn every_crate_inherits_workspace_settings() {
    const KEYS: &[&str] = &[
        "package.version.workspace",
        "package.edition.workspace",
        // Inherited from the workspace, or a later version that a dependency requires.
        "package.rust-version",
        "package.license.workspace",
        "package.description",
        "lints.workspace",
    ];
    fn rule(source: &Source, found: &mut Findings) {
        if source.path.ends_with("/Cargo.toml") {
            for key in KEYS {
                if matches!(lookup(&source.manifest, key), None | Some(Value::Boolean(false))) {
                    found.add(1, format!("`{key}` is missing"));
                }
            }
        }
    }
    let path = "memstore/Cargo.toml";
    check(rule, &[(path, &file(path).text.replace("license.workspace = true", "license = 'MIT'"))], &[]);
}

/// With different profiles, the dependencies that both workspaces share are compiled twice.
#[test]
fn the_workspace_of_the_peers_is_built_like_this_one() {
    let profile = |path| &file(path).manifest["profile"]["dev"];
    assert_eq!(profile("Cargo.toml"), profile("tests/bench/versus/Cargo.toml"));
}
