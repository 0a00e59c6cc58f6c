//! The key-value workload: gets, puts, deletes and compare-and-sets.

use std::collections::BTreeMap;

use openconsensus_tests::linearizability::{KvAction, KvModel, KvRequest, KvResponse};

use super::Workload;

impl Workload for KvModel {
    /// The last value that the client read for each key, which its next compare-and-set expects.
    type Memory = BTreeMap<String, Option<String>>;

    fn read(key: String) -> KvRequest {
        KvRequest::get(key)
    }

    fn choose(
        key: String,
        _: u64,
        unique: u64,
        last_read: &Self::Memory,
        rng: &mut fastrand::Rng,
    ) -> KvRequest {
        let fresh = format!("v{unique}");
        let action = match rng.u32(0..20) {
            0..9 => KvAction::Get,
            9..15 => KvAction::Put(fresh),
            15..19 => {
                let expected = last_read.get(&key).cloned().flatten();
                KvAction::CompareAndSet { expected, value: (rng.u32(0..8) != 0).then_some(fresh) }
            }
            _ => KvAction::Delete,
        };
        KvRequest { key, action }
    }

    fn remember(last_read: &mut Self::Memory, key: String, response: &KvResponse) {
        match response {
            KvResponse::Value(value) | KvResponse::Compared { set: false, actual: value } => {
                last_read.insert(key, value.clone());
            }
            KvResponse::Done
            | KvResponse::Previous(_)
            | KvResponse::NotSet
            | KvResponse::Compared { set: true, .. } => {}
        }
    }

    fn is_write(request: &KvRequest) -> bool {
        request.action != KvAction::Get
    }
}
