//! Measures the files of a node.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use openconsensus_store_common::room::free_bytes;
use openconsensus_store_state::StoreKind;

use crate::server::NodeInfo;

/// How long the status waits for the disk. A node with a stalled disk must still be able to report that.
pub(super) const DISK_TIMEOUT: Duration = Duration::from_millis(500);

/// The supplied stores that keep their state on disk. The marker of the snapshot store holds only its
/// identity.
const STATE_FILES: [&str; 2] = [StoreKind::Redb.marker(), StoreKind::Fjall.marker()];

/// The sizes of a node's files. All three are 0 if a file is unreadable, or the disk does not respond in
/// time.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskBytes {
    /// The log.
    pub log: u64,
    /// The state machine. 0 for a state in memory.
    pub state: u64,
    /// The snapshots.
    pub snapshots: u64,
    /// The free space on the data directory's disk, excluding the reserve. `None` if it is unknown.
    pub free: Option<u64>,
}

impl DiskBytes {
    /// Measures the files on a blocking thread, so that a stalled disk cannot delay heartbeats.
    pub async fn of(info: &NodeInfo) -> Self {
        let measure = |info: &NodeInfo| {
            Self::measure(info)
                .unwrap_or_else(|_| Self { free: free_bytes(&info.data_dir).ok(), ..Self::default() })
        };
        within_timeout(info, measure).await.unwrap_or_default()
    }

    pub(crate) fn total(&self) -> u64 {
        self.log + self.state + self.snapshots
    }

    fn measure(info: &NodeInfo) -> io::Result<Self> {
        let state = STATE_FILES.iter().map(|name| tree_bytes(&info.data_dir.join(name)));
        Ok(Self {
            log: tree_bytes(&info.log)?,
            state: state.sum::<io::Result<_>>()?,
            snapshots: tree_bytes(&info.data_dir.join("snapshots"))?,
            free: free_bytes(&info.data_dir).ok(),
        })
    }
}

/// What a node's directory held at its start. A witness has no state, and a custom store may keep its files
/// anywhere.
#[derive(Clone, Copy, Debug)]
pub(in crate::server) struct Layout {
    has_log: bool,
    has_state: bool,
    is_in_memory: bool,
}

/// Why the sizes of a node's files are unknown.
#[derive(Debug)]
pub(in crate::server) enum Unmeasured {
    TimedOut,
    Unreadable(io::Error),
}

impl Layout {
    pub(in crate::server) fn of(info: &NodeInfo) -> Self {
        let exists = |name: &str| info.data_dir.join(name).exists();
        let has_state = STATE_FILES.into_iter().any(exists);
        let is_in_memory = !has_state && exists(StoreKind::Snapshot.marker());
        Self { has_log: info.log.exists(), has_state, is_in_memory }
    }

    pub(in crate::server) async fn measure(self, info: &NodeInfo) -> Result<DiskBytes, Unmeasured> {
        let disk = within_timeout(info, DiskBytes::measure).await.ok_or(Unmeasured::TimedOut)?;
        let disk = disk.map_err(Unmeasured::Unreadable)?;
        for (part, is_expected, bytes) in
            [("log", self.has_log, disk.log), ("state", self.has_state, disk.state)]
        {
            if is_expected && bytes == 0 {
                let text = format!("its {part} is missing from {}", info.data_dir.display());
                return Err(Unmeasured::Unreadable(io::Error::new(io::ErrorKind::NotFound, text)));
            }
        }
        Ok(disk)
    }

    /// The size of the state. For one in memory, that of the latest snapshot, which has `snapshot_bytes`.
    pub(super) fn state_bytes(self, disk: DiskBytes, snapshot_bytes: Option<u64>) -> u64 {
        if self.is_in_memory { disk.snapshots.min(snapshot_bytes.unwrap_or(u64::MAX)) } else { disk.state }
    }
}

async fn within_timeout<T: Send + 'static>(info: &NodeInfo, measure: fn(&NodeInfo) -> T) -> Option<T> {
    let info = info.clone();
    let measuring = tokio::task::spawn_blocking(move || measure(&info));
    tokio::time::timeout(DISK_TIMEOUT, measuring).await.ok()?.ok()
}

/// The size of a file, or of all files below a directory. A missing one counts as 0: the stores delete files
/// concurrently.
fn tree_bytes(path: &Path) -> io::Result<u64> {
    let (mut bytes, mut pending) = (0, vec![path.to_owned()]);
    while let Some(path) = pending.pop() {
        let mut visit = || {
            let metadata = fs::metadata(&path)?;
            if !metadata.is_dir() {
                return Ok(metadata.len());
            }
            for entry in fs::read_dir(&path)? {
                let entry = entry?;
                if !entry.file_type().is_ok_and(|kind| kind.is_symlink()) {
                    pending.push(entry.path());
                }
            }
            io::Result::Ok(0)
        };
        match visit() {
            Ok(more) => bytes += more,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(io::Error::new(error.kind(), format!("{}: {error}", path.display()))),
        }
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::sync::Arc;
    use std::time::Instant;

    use openconsensus_store_common::reserve::Reserve;

    use super::*;

    /// A data directory with `files`, each of 10 bytes.
    fn directory(files: &[&str]) -> (tempfile::TempDir, NodeInfo) {
        let dir = tempfile::tempdir().unwrap();
        for file in files.iter().map(|file| dir.path().join(file)) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, [0; 10]).unwrap();
        }
        let info = NodeInfo {
            cluster: "test".into(),
            address: "h:1".into(),
            data_dir: dir.path().into(),
            log: dir.path().join("log"),
            reserve: Arc::new(Reserve::open_with(dir.path(), 0, |_| Ok(1 << 30)).unwrap()),
            started: Instant::now(),
        };
        (dir, info)
    }

    /// Paused time does not advance while a blocking task runs, so no measurement times out.
    #[tokio::test(start_paused = true)]
    async fn deleted_or_unreadable_files_have_no_size() {
        let state = StoreKind::Redb.marker();
        for (file, expected) in [("log/1", "its log is missing"), (state, "its state is missing")] {
            let (dir, info) = directory(&["log/1", state]);
            let layout = Layout::of(&info);
            assert_eq!(layout.measure(&info).await.unwrap().total(), 20);
            fs::remove_file(dir.path().join(file)).unwrap();
            let result = format!("{:?}", layout.measure(&info).await);
            assert!(result.contains(expected), "{result}");
        }

        let (dir, mut info) = directory(&["file", state]);
        info.log = dir.path().join("file/log");
        let result = Layout::of(&info).measure(&info).await;
        assert_matches!(result, Err(Unmeasured::Unreadable(_)));
        let disk = DiskBytes::of(&info).await;
        assert!(disk.total() == 0 && disk.free.is_some(), "{disk:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn custom_store_need_not_have_the_usual_files() {
        let (_dir, info) = directory(&["database"]);
        assert_eq!(Layout::of(&info).measure(&info).await.unwrap().total(), 0);
    }
}
