//! The election priorities of [`Test`](super::Test). Its nodes carry no data, so a table per thread holds
//! them.

use std::cell::Cell;

/// Priorities by node id.
type PriorityTable = [u32; 9];

thread_local! {
    static TABLE: Cell<PriorityTable> = const { Cell::new([0; 9]) };
}

/// Gives priorities to all engines that this thread steps, until it is dropped.
#[derive(Debug)]
#[must_use]
pub struct Priorities {
    previous: PriorityTable,
}

impl Priorities {
    /// `table[id]` is the priority of node `id`. Nodes beyond its end have 0.
    pub fn set(table: &[u32]) -> Self {
        let mut padded = PriorityTable::default();
        padded[..table.len()].copy_from_slice(table);
        Self { previous: TABLE.replace(padded) }
    }

    /// The current priority of node `id`.
    pub fn of(id: u64) -> u32 {
        TABLE.get().get(id as usize).copied().unwrap_or(0)
    }
}

impl Drop for Priorities {
    fn drop(&mut self) {
        TABLE.set(self.previous);
    }
}
