//! The published cases.

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::command::Shape;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Case {
    pub(crate) log: LogKind,
    pub(crate) round_trip_ms: u64,
    pub(crate) shape: Shape,
    pub(crate) format: Format,
    pub(crate) payload_bytes: u64,
    pub(crate) load: Load,
    /// The clients call the leader over HTTP, from another process.
    pub(crate) is_remote: bool,
    /// With large commands, the warm-up must last until the heap stops growing.
    pub(crate) warm_up_writes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
pub(crate) enum LogKind {
    Memory,
    Fsynced,
    /// A sleep of 2 ms replaces each fsync, as if every node had a cloud disk of its own
    Cloud,
}

/// How both libraries encode commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Format {
    Postcard,
    /// With the names of fields and variants.
    MessagePack,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Load {
    /// Each has one write in flight.
    Writers(u64),
    /// This many writes arrive per second, independently of each other and of the responses.
    Offered(u64),
}

const LOCAL: Case = Case {
    log: LogKind::Fsynced,
    round_trip_ms: 0,
    shape: Shape::Opaque,
    format: Format::Postcard,
    payload_bytes: 100,
    load: Load::Writers(64),
    is_remote: false,
    warm_up_writes: 0,
};
const CLOUD: Case = Case { log: LogKind::Cloud, ..LOCAL };
const VEC: Case = Case { shape: Shape::Vec, payload_bytes: 1 << 10, warm_up_writes: 50_000, ..LOCAL };
const STRUCT: Case = Case { shape: Shape::Struct, ..VEC };

pub(crate) const CASES: [(&str, Case); 12] = [
    ("local-64", LOCAL),
    ("local-1", Case { load: Load::Writers(1), ..LOCAL }),
    ("cloud-1", Case { load: Load::Writers(1), ..CLOUD }),
    ("cloud-8", Case { load: Load::Writers(8), ..CLOUD }),
    ("cloud-64", CLOUD),
    ("remote", Case { is_remote: true, ..CLOUD }),
    ("offered", Case { load: Load::Offered(2000), ..CLOUD }),
    ("distant", Case { round_trip_ms: 10, ..CLOUD }),
    ("vec", VEC),
    ("struct", STRUCT),
    ("msgpack", Case { format: Format::MessagePack, ..STRUCT }),
    ("large", Case { payload_bytes: 64 << 10, warm_up_writes: 800, load: Load::Writers(8), ..LOCAL }),
];
