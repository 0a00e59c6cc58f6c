//! `Image`: what a crash leaves, and the words for it.

use std::path::PathBuf;
use std::sync::Arc;

use super::tree::{Loss, Tree};

/// A description lists this many files of each kind.
const PATHS_SHOWN: usize = 8;

const FAILED_FSYNC: &str = ". After a failed fsync, Linux serves the pages from its cache, and no later fsync writes \
    them. So never retry an fsync, and call `openconsensus_store_state::sync_and_evict` before you open the database";

/// A moment at which a crash can happen.
#[derive(Default)]
pub(super) struct Point {
    pub(super) tree: Tree,
    pub(super) when: String,
}

/// What a crash leaves. The default is an empty disk.
#[derive(Clone, Default)]
pub(super) struct Image {
    pub(super) point: Arc<Point>,
    /// `None` for a kill.
    pub(super) loss: Option<Loss>,
    pub(super) seed: u64,
}

impl Image {
    /// For the image of a kill with unsynced data, a power loss at the same moment.
    pub(super) fn reordered(&self, seed: u64) -> Option<Self> {
        let has_unsynced = self.loss.is_none() && !self.point.tree.unsynced_files().is_empty();
        has_unsynced.then(|| Self { loss: Some(Loss::Reordered(self.seed ^ seed)), ..self.clone() })
    }

    pub(super) fn describe(&self) -> String {
        let Point { tree, when } = &*self.point;
        let crash = match self.loss {
            None => "a kill",
            Some(Loss::All) => "a power loss",
            Some(Loss::Inherited | Loss::Random(_) | Loss::Torn(_)) => "a power loss with torn writes",
            Some(Loss::Reordered(_)) => "a power loss with reordered writes",
        };
        let files = tree.unsynced_files();
        let data = |is_new| files.iter().filter(|file| file.1 == is_new).map(|file| file.0.clone()).collect();
        let kinds: [(_, Vec<PathBuf>); 5] = [
            ("the latest writes to", data(false)),
            ("the data, never fsynced, of", data(true)),
            ("the directory entries of", tree.unsynced_names()),
            ("the removal of", tree.unsynced_removals()),
            (
                "the pages that a failed fsync has lost of",
                tree.lost_pages.keys().map(|id| tree.path(*id)).collect(),
            ),
        ];
        let hint = if self.loss.is_some() && !tree.lost_pages.is_empty() { FAILED_FSYNC } else { "" };
        let lost = kinds.iter().filter(|(_, paths)| !paths.is_empty()).map(|(kind, paths)| {
            let shown: Vec<_> =
                paths.iter().take(PATHS_SHOWN).map(|path| path.display().to_string()).collect();
            format!("{kind} {}{}", shown.join(", "), if PATHS_SHOWN < paths.len() { " and more" } else { "" })
        });
        match lost.collect::<Vec<_>>().join("; ").as_str() {
            "" => format!("{crash}{when}. All files were durable"),
            lost => format!("{crash}{when}. Not durable: {lost}{hint}"),
        }
    }
}
