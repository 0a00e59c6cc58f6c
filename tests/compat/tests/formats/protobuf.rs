//! In the client and admin schemas, released methods, fields and enum values keep their names, types and
//! numbers.

use std::collections::BTreeSet;

const SCHEMAS: [&str; 4] = [
    include_str!("../../../../service/proto/admin.proto"),
    include_str!("../../../../service/proto/data.proto"),
    include_str!("../../../../examples/kv/proto/kv.proto"),
    include_str!("../../../../examples/shards/proto/api.proto"),
];

const RECORDED: &str = include_str!("../../golden/protobuf.txt");

/// Every declaration without its options, prefixed by its scope: `kv.v1.Counters: uint64 truncations = 3`.
fn declarations(schema: &str) -> Vec<String> {
    let code = schema.lines().flat_map(|line| line.split("//").next().unwrap().split_whitespace());
    let code = code.collect::<Vec<_>>().join(" ");
    let (mut scope, mut found) = (Vec::new(), Vec::new());
    for statement in code.split_inclusive(['{', '}', ';']) {
        let text = statement.split(['{', '}', ';', '[']).next().unwrap().trim();
        if statement.ends_with('{') || text.starts_with("package ") {
            scope.push(text.rsplit(' ').next().unwrap());
        } else if statement.ends_with('}') {
            scope.pop();
        } else if !text.starts_with("syntax ") && !text.starts_with("reserved ") {
            found.push(format!("{}: {text}", scope.join(".")));
        }
    }
    found
}

#[test]
fn released_declarations_are_unchanged() {
    let current: BTreeSet<String> = SCHEMAS.into_iter().flat_map(declarations).collect();
    if let Some(file) = std::env::var_os("RECORD_PROTOBUF") {
        std::fs::write(file, current.iter().flat_map(|line| [line, "\n"]).collect::<String>()).unwrap();
    }
    let missing: Vec<_> = RECORDED.lines().filter(|line| !current.contains(*line)).collect();
    assert!(missing.is_empty(), "removed or changed: {missing:#?}");
}
