//! Checks, without writing, that a codec can decode a log whose checksums are valid.

use std::path::Path;

use openconsensus::{CodecError, Entries, EntryCodec, HardState, LogState, StoreId, TypeConfig};
use openconsensus_store_common::{About, OpenError};

use crate::disk::Disk;
use crate::frame::{GroupMeta, LaterFields};
use crate::reader::{Records, read_run};
use crate::scan::{BLOCK_BYTES, Scan, open_file};

/// The state of a group, with its vote decoded.
pub(crate) fn log_state<C: TypeConfig, K: EntryCodec<C>>(meta: GroupMeta) -> Result<LogState<C>, CodecError> {
    let GroupMeta { purged, last, commit_hint, hard_state } = meta;
    let voted_for = hard_state.vote.map(|vote| K::decode_node_id(vote.into())).transpose()?;
    let (commit, store) = (hard_state.commit.max(commit_hint), StoreId::new(hard_state.store));
    let (term, later) = (hard_state.term, hard_state.later.as_deref().copied().unwrap_or_default());
    let LaterFields {
        version: _,
        cluster,
        promise_ms,
        contradicted_at,
        diverged_at,
        clock_offset_ms,
        clock_epoch,
        superseded_by,
        disputed_at,
    } = later;
    let hard_state = HardState {
        term,
        voted_for,
        commit,
        store,
        cluster,
        promise_ms,
        contradicted_at,
        diverged_at,
        clock_offset_ms,
        clock_epoch,
        superseded_by,
        disputed_at,
    };
    Ok(LogState { hard_state, purged, last })
}

/// The state of `group` in the scanned log in `dir`.
pub(crate) fn scanned_state<C: TypeConfig, K: EntryCodec<C>>(
    dir: &Path,
    scan: Option<&Scan>,
    group: u64,
) -> Result<LogState<C>, OpenError> {
    let meta = scan.and_then(|scan| Some(scan.groups.get(&group)?.meta().clone()));
    log_state::<C, K>(meta.unwrap_or_default()).map_err(|error| undecodable(dir, "an intact vote", &error))
}

/// Decodes every vote, and every entry that is neither purged nor truncated.
pub(crate) fn check<C: TypeConfig, K: EntryCodec<C>>(disk: &impl Disk, scan: &Scan) -> Result<(), OpenError> {
    let (dir, mut buffer) = (&disk.path(""), Vec::new());
    for (id, group) in &scan.groups {
        scanned_state::<C, K>(dir, Some(scan), *id)?;
        let mut live = group.live();
        while !live.is_empty() {
            let run = group.runs_from(live.start, 1).pop().expect("the scan found every live entry");
            let segment = &scan.segments[(run.location.segment - scan.segments[0].id.number) as usize];
            let file = dir.join(segment.name());
            let mut records = Records::new(live.start, BLOCK_BYTES as u64);
            read_run(*id, &run, segment, &open_file(disk, segment)?, &mut records, &mut buffer)
                .map_err(|error| About(&file).io(error))?;
            if let Err(error) = Entries::<C>::decode::<K>(live.start, records.bytes.into()) {
                let what = format!("an intact entry between {} and {}", live.start, records.next - 1);
                return Err(undecodable(&file, &what, &error));
            }
            live.start = records.next;
        }
    }
    Ok(())
}

fn undecodable(file: &Path, what: &str, error: &CodecError) -> OpenError {
    About(file)
        .unsupported(format!("{what} that cannot be decoded ({error})"), "only its own types and versions")
}
