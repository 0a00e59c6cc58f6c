//! Which commands a node accepts when its disk is nearly full.

use openconsensus_memstore::kv::Command;
use openconsensus_service::unstable::ensure_disk_space;
use openconsensus_store_common::reserve::Reserve;

use crate::proto::Failure;

/// Accepts only deletes while the disk is nearly full, and nothing when it is full.
pub(super) fn check(reserve: &Reserve, commands: &[Command]) -> Result<(), Failure> {
    ensure_disk_space(reserve, || commands.iter().all(only_removes))
}

/// Whether a command can only remove values.
fn only_removes(command: &Command) -> bool {
    match command {
        Command::Put { .. } => false,
        Command::Delete { .. } => true,
        Command::CompareAndSet { value, .. } => value.is_none(),
        Command::Batch(commands) => commands.iter().all(only_removes),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    /// Nodes must keep running on a nearly full disk, so that an operator can delete data.
    #[test]
    fn nearly_full_disk_accepts_only_deletes_and_full_disk_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let free = Arc::new(AtomicU64::new(1 << 30));
        let reported = free.clone();
        let reserve = Reserve::open_with(dir.path(), 1 << 20, move |_| Ok(reported.load(Ordering::SeqCst)));
        let reserve = reserve.unwrap();
        let key = || "k".to_string();
        let delete = Command::Delete { key: key() };
        let put = Command::Put { key: key(), value: vec![1] };
        let clear = Command::CompareAndSet { key: key(), expected: Some(vec![1]), value: None };
        let set = Command::CompareAndSet { key: key(), expected: None, value: Some(vec![1]) };
        let removing = [delete.clone(), clear.clone(), Command::Batch(vec![delete.clone(), clear])];
        let growing = [put.clone(), set, Command::Batch(vec![delete.clone(), put])];
        // Free bytes: plenty, full, nearly full, and enough again.
        for (bytes, removes, grows) in
            [(1 << 30, true, true), (100, false, false), (1 << 19, true, false), (1 << 21, true, true)]
        {
            free.store(bytes, Ordering::SeqCst);
            // The first checks restore the reserve, and the last one measures the space that remains.
            (0..20).try_for_each(|_| reserve.look()).unwrap();
            for command in &removing {
                assert_eq!(
                    check(&reserve, std::slice::from_ref(command)).is_ok(),
                    removes,
                    "{bytes}: {command:?}"
                );
            }
            for command in &growing {
                let checked = check(&reserve, &[delete.clone(), command.clone()]);
                assert_eq!(checked.is_ok(), grows, "{bytes}: {command:?}");
                if let Err(failure) = checked {
                    assert!(
                        failure.text.contains("nearly full") && failure.text.contains("enlarge"),
                        "{failure:?}"
                    );
                }
            }
        }
    }
}
