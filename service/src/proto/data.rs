//! The data protocol, generated from `proto/data.proto`, and its conversions.

use std::time::Duration;

use openconsensus::Freshness;

use super::Consistency;
use super::millis;

#[allow(missing_docs, unreachable_pub, unused_qualifications, clippy::all)]
mod generated {
    include!("../../proto/openconsensus.data.v1.rs");
}

pub use generated::*;

/// The schema as an encoded `FileDescriptorSet`.
pub const DESCRIPTORS: &[u8] = include_bytes!("../../proto/openconsensus.data.v1.binpb");

/// The name of the gRPC service.
pub const SERVICE: &str = "openconsensus.data.v1.Data";

/// The most commands in one write.
pub const COMMANDS_MAX: usize = 10_000;

crate::fallible!(WriteResponse, QueryResponse, SubscribeResponse);

impl From<Freshness> for query_request::Freshness {
    fn from(freshness: Freshness) -> Self {
        match freshness {
            Freshness::Latest => Self::Consistency(Consistency::Linearizable.into()),
            Freshness::LatestByLease => Self::Consistency(Consistency::Lease.into()),
            Freshness::Within(age) => Self::WithinMs(millis(age)),
            Freshness::Entry(index) => Self::Entry(index),
            Freshness::Local => Self::Consistency(Consistency::Local.into()),
        }
    }
}

impl From<query_request::Freshness> for Freshness {
    fn from(freshness: query_request::Freshness) -> Self {
        match freshness {
            // An unknown level gets the strongest one.
            query_request::Freshness::Consistency(number) => {
                Consistency::try_from(number).unwrap_or_default().into()
            }
            query_request::Freshness::WithinMs(age) => Self::Within(Duration::from_millis(age)),
            query_request::Freshness::Entry(index) => Self::Entry(index),
        }
    }
}
