//! The manual's reference has every flag of `serve` with its default, and every default that differs from the
//! library's.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use clap::Args;
use openconsensus::Config;
use openconsensus_service::cli::ServeArgs;
use openconsensus_service::settings::ConfigArgs;
use openconsensus_service::{Application, Autopilot};

use crate::common::Counters;

const PAGE: &str = include_str!("../../guide/reference.md");

/// Defaults by name, in their `Debug` form without `Some`. An empty one is not set.
type Defaults = BTreeMap<String, String>;

/// The cells of all rows in the tables whose first column has the heading `head`.
fn rows(head: &str) -> Vec<Vec<&'static str>> {
    let tables = PAGE.split("\n\n").filter(|table| table.starts_with(&format!("| {head} |")));
    let rows = tables.flat_map(|table| table.lines().skip(2));
    rows.map(|row| row.split('|').skip(1).map(str::trim).collect()).collect()
}

/// The code spans of a cell.
fn names(cell: &str) -> impl Iterator<Item = String> {
    cell.split('`').skip(1).step_by(2).map(str::to_owned)
}

/// Converts a cell such as "1,000" or "4 MiB" to the form of [`Defaults`].
fn default_of(cell: &str) -> String {
    match (cell, cell.strip_suffix(" MiB")) {
        (_, Some(mib)) => (mib.parse::<u64>().unwrap() << 20).to_string(),
        ("the program's name", _) => Counters::NAME.to_owned(),
        _ => cell.replace(',', ""),
    }
}

/// The fields of a struct and of the structs within it. `Debug` also shows the private ones.
fn fields(value: &impl Debug) -> Defaults {
    let debug = format!("{value:?}").replace(" {", ",").replace(" }", "");
    let fields = debug.split(", ").filter_map(|field| field.split_once(": "));
    // Two only group other fields, and the others are unstable.
    let unlisted = ["tuning", "unstable", "former_members_max", "priorities_by_address"];
    let settings = fields.filter(|(name, _)| !unlisted.contains(name));
    let defaults = settings.map(|(name, value)| {
        let is_unset = value == "None";
        let value = if is_unset { "" } else { value.trim_start_matches("Some(").trim_end_matches(')') };
        (name.to_owned(), value.to_lowercase())
    });
    defaults.collect()
}

/// Names the entries that differ, which `assert_eq!` would hide among the others.
#[track_caller]
fn assert_documented(page: &Defaults, code: &Defaults) {
    let names: BTreeSet<_> = page.keys().chain(code.keys()).collect();
    let differing = names.into_iter().filter(|name| page.get(*name) != code.get(*name));
    let differences: Vec<_> = differing
        .map(|name| format!("{name}: {:?} in the manual, {:?} in the code", page.get(name), code.get(name)))
        .collect();
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn a_service_differs_from_the_library_as_documented() {
    let library = fields(&Config::default());
    let mut code = fields(&ConfigArgs::default().config());
    code.retain(|name, default| library[name] != *default);
    let differing = rows("field that differs");
    let page: Defaults = differing.iter().map(|row| (names(row[0]).collect(), default_of(row[1]))).collect();
    assert_documented(&page, &code);
}

#[test]
fn serve_has_the_documented_flags_and_variables() {
    let mut code = Defaults::new();
    for flag in ServeArgs::<Counters>::augment_args(clap::Command::new("serve")).get_arguments() {
        let default = flag.get_default_values().first().map_or("", |value| value.to_str().unwrap());
        let variable = flag.get_env().map(|name| name.to_str().unwrap().replace("COUNTERS_", "KV_"));
        let names = variable.into_iter().chain(flag.get_long().map(|name| format!("--{name}")));
        code.extend(names.map(|name| (name, default.to_owned())));
    }
    // These flags have no defaults of their own.
    code.insert("--snapshot-policy".into(), fields(&Config::default())["snapshot_policy"].clone());
    code.insert("--compare-interval-seconds".into(), "3600".into());
    let autopilot = fields(&Autopilot::new(3).unwrap());
    for time in ["stable", "dead"] {
        let seconds = autopilot[&format!("{time}_time")].trim_end_matches('s');
        seconds.clone_into(code.get_mut(&format!("--autopilot-{time}-seconds")).expect("the flag exists"));
    }

    let mut page = Defaults::new();
    for row in rows("flag") {
        page.extend(names(row[0]).map(|flag| (flag, default_of(row[1]))));
    }
    // The manual gives these flags the default of the field that they set.
    let config = fields(&ConfigArgs::default().config());
    for row in rows("field") {
        let field: String = names(row[0]).collect();
        page.extend(names(row[1]).map(|flag| (flag, config[&field].clone())));
    }
    assert_documented(&page, &code);
}
