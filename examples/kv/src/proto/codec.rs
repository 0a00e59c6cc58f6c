//! The codec of the client protocol. It rejects a request with too many operations before decoding it,
//! because decoding alone would delay other clients.

use openconsensus_service::unstable::grpc::{self, Limit, embedded_messages as parts};
use tonic::Status;

use super::ApplyRequest;

/// Maximum operations in one request, counting each command of a batch. Applying that many blocks a node's
/// state machine for tens of milliseconds.
pub const OPERATIONS_MAX: usize = 10_000;

/// The codec of the generated client and server.
pub(crate) type LimitedCodec<T, U> = grpc::LimitedCodec<T, U, ApplyRequest>;

impl Limit for ApplyRequest {
    fn check(encoded: &[u8]) -> Result<(), Status> {
        if OPERATIONS_MAX < operations(encoded) {
            return Err(Status::out_of_range(format!(
                "the request has more than {OPERATIONS_MAX} operations: send them in several requests"
            )));
        }
        Ok(())
    }
}

/// Counts the operations of an encoded [`ApplyRequest`], up to one more than the limit.
fn operations(request: &[u8]) -> usize {
    const COMMANDS: u32 = 1;
    const BATCH: u32 = 4;
    let in_batches = |command| parts(command, BATCH).flat_map(|batch| parts(batch, COMMANDS));
    let commands = parts(request, COMMANDS);
    commands.flat_map(|command| 0..in_batches(command).count().max(1)).take(OPERATIONS_MAX + 1).count()
}

#[cfg(test)]
mod tests {
    use openconsensus_memstore::kv;
    use prost::Message as _;

    use super::*;
    use crate::proto::Command;

    #[test]
    fn counts_each_command_of_a_batch() {
        let put = || kv::Command::Put { key: "k".into(), value: vec![1; 300] };
        let delete = || kv::Command::Delete { key: "k".into() };
        let count = |commands: Vec<kv::Command>| {
            let commands = commands.into_iter().map(Command::from).collect();
            operations(&ApplyRequest { commands, no_wait: true, ..ApplyRequest::default() }.encode_to_vec())
        };
        assert_eq!(count(vec![]), 0);
        assert_eq!(count(vec![put(), delete()]), 2);
        assert_eq!(count(vec![put(), kv::Command::Batch(vec![delete(), put(), delete()]), delete()]), 5);
        assert_eq!(count(vec![kv::Command::Batch(vec![])]), 1);
        assert_eq!(count((0..OPERATIONS_MAX).map(|_| delete()).collect()), OPERATIONS_MAX);
        assert_eq!(
            count(vec![kv::Command::Batch((0..300_000).map(|_| delete()).collect())]),
            OPERATIONS_MAX + 1
        );
        assert_eq!(operations(&[0xff; 30]), 0, "malformed input");
    }
}
