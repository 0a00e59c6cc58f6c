//! Version negotiation. Both sides of a call announce their wire versions and their schema as gRPC metadata.

use std::ops::RangeInclusive;

use openconsensus::Schema;
use openconsensus::unstable::OLD_PEER;
use tonic::metadata::MetadataMap;

/// The wire version in a [`Hello`](crate::proto::Hello): the oldest of [`WIRE_VERSIONS`].
pub const WIRE_VERSION: u32 = 9;

/// The wire versions that this crate speaks. Two peers use the newest that both support.
pub const WIRE_VERSIONS: RangeInclusive<u32> = WIRE_VERSION..=9;

const WIRE_KEY: &str = "openconsensus-wire";
const SCHEMA_KEY: &str = "openconsensus-schema";

/// The result of a handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Negotiated {
    pub(crate) wire_version: u32,
    pub(crate) peer_schema: Schema,
}

/// Adds this node's versions to a request or response.
pub(crate) fn announce(schema: &Schema, metadata: &mut MetadataMap) {
    let wire = format!("{}-{}", WIRE_VERSIONS.start(), WIRE_VERSIONS.end());
    for (key, value) in [(WIRE_KEY, wire), (SCHEMA_KEY, schema.to_string())] {
        metadata.insert(key, value.parse().expect("versions and schemas are visible ASCII"));
    }
}

/// Compares a peer's announcement with this node's versions. A peer that announces nothing speaks only
/// `hello_version`.
pub(crate) fn negotiate(
    schema: &Schema,
    metadata: &MetadataMap,
    hello_version: u32,
) -> Result<Negotiated, String> {
    let text = |key| metadata.get(key).map(|value| String::from_utf8_lossy(value.as_bytes()));
    let peer = match text(WIRE_KEY) {
        Some(range) => parse_range(&range).ok_or_else(|| format!("{WIRE_KEY} is {range:?}, not a range"))?,
        None => hello_version..=hello_version,
    };
    let wire_version = *peer.end().min(WIRE_VERSIONS.end());
    if !peer.contains(&wire_version) || !WIRE_VERSIONS.contains(&wire_version) {
        let remedy =
            if *peer.end() < WIRE_VERSION { OLD_PEER } else { "run releases with a version in common" };
        return Err(format!(
            "it speaks wire version {}, this node speaks wire version {}; {remedy}",
            describe(&peer),
            describe(&WIRE_VERSIONS)
        ));
    }
    let peer_schema =
        text(SCHEMA_KEY).map_or(Ok(Schema::UNDECLARED), |text| text.parse()).map_err(|error| error.0)?;
    schema.check_peer(&peer_schema).map_err(|mismatch| mismatch.to_string())?;
    Ok(Negotiated { wire_version, peer_schema })
}

fn parse_range(text: &str) -> Option<RangeInclusive<u32>> {
    let (oldest, newest) = text.split_once('-')?;
    Some(oldest.parse().ok()?..=newest.parse().ok()?)
}

fn describe(range: &RangeInclusive<u32>) -> String {
    let (oldest, newest) = (range.start(), range.end());
    if oldest == newest { oldest.to_string() } else { format!("{oldest} to {newest}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORDERS: Schema = Schema::new("orders", 1..=2);

    fn announcement(wire: &str, schema: &str) -> MetadataMap {
        let mut metadata = MetadataMap::new();
        metadata.insert("openconsensus-wire", wire.parse().unwrap());
        metadata.insert("openconsensus-schema", schema.parse().unwrap());
        metadata
    }

    #[test]
    fn announcement_is_stable() {
        let mut metadata = MetadataMap::new();
        announce(&ORDERS, &mut metadata);
        assert_eq!(metadata.into_headers(), announcement("9-9", "orders/1-2").into_headers());
    }

    #[test]
    fn negotiates_newest_common_version() {
        for (range, expected) in [("9-9", 9), ("9-11", 9)] {
            let negotiated = negotiate(&ORDERS, &announcement(range, "orders/2-3"), 0).unwrap();
            assert_eq!((negotiated.wire_version, negotiated.peer_schema.newest()), (expected, 3));
        }
    }

    #[test]
    fn rejection_names_versions_of_both_sides() {
        for (wire, schema, expected) in [
            ("10-11", "orders/1-2", "wire version 10 to 11, this node speaks wire version 9; run releases"),
            ("6-8", "orders/1-2", "stop all nodes, upgrade them"),
            ("7-6", "orders/1-2", "wire version 7 to 6"),
            ("seven", "orders/1-2", "not a range"),
            ("9-9", "orders/3-4", "schema orders/3-4, this node has schema orders/1-2"),
            ("9-9", "bills/1-2", "schema bills/1-2"),
            ("9-9", "orders", "not a schema"),
        ] {
            let reason = negotiate(&ORDERS, &announcement(wire, schema), 9).unwrap_err();
            assert!(reason.contains(expected), "{reason}");
        }
    }
}
