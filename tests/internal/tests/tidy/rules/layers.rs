//! Modules import only from lower layers.

use crate::check::{Findings, check};
use crate::imports::{is_within, module_of, route};
use crate::source::{Source, file, sources};

/// The core's modules, lowest first. A module belongs to the longest entry that contains it, so `a::b` can
/// lie above or below the rest of `a`.
const CORE: &[&str] = &[
    "runtime",
    "driver::write::load_control",
    "types",
    "sync",
    "codec",
    "error",
    "config",
    "entries",
    "session",
    "monitoring::health",
    "message",
    "monitoring::metrics",
    "monitoring::leadership",
    "monitoring::retype",
    "monitoring",
    "storage",
    "codec::byte_form",
    "wire",
    "network",
    "engine::features::schemas::rules",
    "engine",
    "engine::driving",
    "driver::write",
    "driver::shared",
    "driver::snapshot",
    "driver::stores",
    "driver::recovery",
    "driver::hosting",
    "driver::round",
    "driver::replica",
    "driver::worker",
    "driver::start",
    "driver",
    "raft",
    "host",
    "network::fair_queue",
    "network::receiver",
    "network::request_network",
    "network::byte_network",
    "monitoring::export",
    "unstable",
    "guide",
];

fn service() -> Vec<&'static str> {
    let rows = file("ARCHITECTURE.md").markdown.first_column("modules, lowest first");
    rows.into_iter().flat_map(|row| row.split(", ")).collect()
}

pub(super) fn of_the_core(source: &Source, found: &mut Findings) {
    if source.is_under("openconsensus/src") {
        imports_downwards(source, "crate", CORE, found);
    }
}

pub(super) fn of_the_service(source: &Source, found: &mut Findings) {
    if source.is_under("service/src") {
        imports_downwards(source, "crate", &service(), found);
    }
}

fn of_the_base_types(source: &Source, found: &mut Findings) {
    if !source.is_under("openconsensus/src/types") {
        return;
    }
    let modules = &file("openconsensus/src/types.rs").syntax.modules;
    let layers: Vec<&str> = modules.iter().map(|module| module.name.as_str()).collect();
    imports_downwards(source, "crate::types", &layers, found);
    for mention in
        source.mentions_outside_tests().filter(|mention| is_within(&mention.path.join("::"), "crate::types"))
    {
        found.add(mention.line, "`crate::types` hides the direction; import from `super`");
    }
}

/// Checks the paths that lead into the module `root`, whose descendants are the `layers`.
fn imports_downwards(source: &Source, root: &str, layers: &[&str], found: &mut Findings) {
    let module = module_of(source);
    if !source.is_rust() || source.is_test(1) || module == root {
        return;
    }
    let layers: Vec<String> = layers.iter().map(|layer| format!("{root}::{layer}")).collect();
    let level = |path: &str| {
        (0..layers.len()).filter(|at| is_within(path, &layers[*at])).max_by_key(|at| layers[*at].len())
    };
    let Some(own) = level(&module) else { return found.add(1, format!("`{module}` is in no layer")) };
    for mention in source.mentions_outside_tests() {
        let mut route = route(source, mention);
        let definition = route.pop();
        // An ancestor may re-export an item of a lower layer.
        route.retain(|path| path.rsplit_once("::").is_some_and(|(parent, _)| !is_within(&module, parent)));
        for path in route.iter().chain(&definition).filter(|path| is_within(path, root)) {
            if level(path).is_none_or(|other| own < other) {
                found.add(
                    mention.line,
                    format!("`{}` imports `{path}`, which is in no lower layer", layers[own]),
                );
            }
        }
    }
}

#[test]
fn every_layer_is_a_module() {
    for (package, layers) in [("openconsensus", CORE), ("service", &service())] {
        for layer in layers {
            let path = format!("{package}/src/{}.rs", layer.replace("::", "/"));
            assert!(sources().contains_key(&path), "the layer `{layer}` has no file {path}");
        }
    }
}

#[test]
fn layers_import_only_from_lower_layers() {
    check(
        of_the_core,
        &[
            ("openconsensus/src/types/entry.rs", "//! Entry.\nuse crate::session::Sessions;\n"),
            ("openconsensus/src/unlisted.rs", "fn f() {}\n"),
            ("openconsensus/src/config.rs", "//! Config.\nuse crate::driver::LIMIT;\n"),
            ("openconsensus/src/driver/shared.rs", "//! Shared.\nuse crate::raft::Raft;\n"),
            ("openconsensus/src/driver/replica.rs", "//! Replica.\nuse crate::driver::worker::Event;\n"),
        ],
        &[
            ("openconsensus/src/driver/replica.rs", "use crate::{Config, driver::Shared};\n"),
            ("openconsensus/src/host.rs", "//! Host.\nuse crate::raft::Raft;\n"),
        ],
    );
}

#[test]
fn service_layers_import_only_from_lower_layers() {
    check(
        of_the_service,
        &[
            ("service/src/store.rs", "use crate::repair::Inspection;\n"),
            (
                "service/src/store/redb.rs",
                "use crate::{\n    process::{outcome, stderr},\n    NodeHandle,\n};\n",
            ),
            ("service/src/store/redb.rs", "fn f() { super::super::server::f(); }\n"),
            ("service/src/address.rs", "crate::fallible!(A);\n"),
            ("service/src/unlisted.rs", "fn f() {}\n"),
        ],
        &[("service/src/node/start.rs", "use crate::{Store, grpc::{node, cli}};\nuse super::cli;\n")],
    );
}

#[test]
fn base_types_import_only_modules_declared_before_them() {
    let path = "openconsensus/src/types/membership.rs";
    check(
        of_the_base_types,
        &[(path, "use super::entry::Entry;\n"), (path, "use crate::types::Entry;\n")],
        &[(path, "use super::ids::LogId;\n")],
    );
}
