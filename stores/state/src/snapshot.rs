//! Snapshot files: their format, their directory, and their transfer.

pub mod content;
mod current;
mod folder;
mod format;
mod transfer;

pub use current::Current;
pub use folder::{Folder, Unfinished};
pub use format::{ChunkWriter, ContentReader, Frame, FrameReader, Header, MAGIC};
pub use transfer::{Built, Received, Sender, SnapshotFrames};
