//! Every field of the hard state and of the entries survives, also with extreme values.

use openconsensus::{LogId, TypeConfig};

use super::LogStorageFactory;
use super::model::Write;
use super::reading::check_memberships;
use super::subject::Subject;
use crate::conformance::samples::{BOUNDARIES, Scale, Values, hard_states};
use crate::conformance::verdict::CheckError;

pub(super) async fn every_field_of_the_hard_state_is_stored<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    let mut subject = Subject::new(factory).await?;
    for (number, state) in (1..).zip(hard_states(factory)) {
        subject.write(Write::HardState(state)).await?;
        subject.reopen(&format!("after save {number}")).await?;
    }
    Ok(())
}

pub(super) async fn every_field_of_an_entry_is_stored_at_any_index<C, F>(
    factory: &F,
) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    let mut subject = Subject::new(factory).await?;
    let mut values = Values::new(factory, Scale::Large);
    for (shape, boundary) in (0..).zip(BOUNDARIES) {
        // The log jumps ahead as after a snapshot install. Then each kind of write crosses the boundary.
        let what = format!("entries around index {boundary}");
        let purged = LogId::new(boundary - 1, boundary - 3);
        subject.save(boundary + 9, Some(1), 0).await?;
        subject.purge(purged).await?;
        subject.append(values.entries(purged, shape..shape + 2), purged.index).await?;
        subject.reopen(&what).await?;
        check_memberships(&mut subject.reader(), &subject.model, subject.model.entries.range(), &what)
            .await?;
        subject.truncate(boundary - 1).await?;
        subject.check(&format!("after truncating from {}", boundary - 1)).await?;
        subject.append(values.entries(LogId::new(boundary + 2, boundary - 2), shape..shape + 1), 0).await?;
        subject.check(&format!("{what}, truncated and replaced")).await?;
        subject.purge_to(boundary + 1).await?;
        subject.check_and_reopen(&format!("after purging up to {}", boundary + 1)).await?;
    }
    Ok(())
}
