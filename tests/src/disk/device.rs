//! `Device`: follows the writes and fsyncs in one directory, and derives the images of crashes from them.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fastrand::Rng;

use super::content::WHOLE_FILE;
use super::faults::{Call, Failure, Faults};
use super::image::{Image, Point};
use super::mounted::{Inode, Mounted};
use super::notes::Notes;
use super::target::mappings;
use super::tree::{Id, Loss, Tree};

/// Gets the files before each fsync, and its path.
type Observer = Box<dyn FnMut(&Tree, PathBuf) + Send>;

pub(super) struct Device {
    mounted: Mounted,
    pub(super) faults: Faults,
    pub(super) notes: Notes,
    pub(super) observer: Option<Observer>,
    /// Whether an earlier process has left pages that a failed fsync has lost.
    has_inherited_lost_pages: bool,
    /// `None` until the first call of `crashes`.
    recording: Option<Recording>,
    random: Rng,
    /// An error of the simulation itself, which the store must not be blamed for.
    broken: Option<io::Error>,
}

#[derive(Default)]
struct Recording {
    images: Vec<Image>,
    /// What the last power loss has left. An fsync of a file without a durable name does not change it.
    durable: Option<Tree>,
}

impl Device {
    pub(super) fn new(image: &Image, root: &Path) -> io::Result<Self> {
        let tree = &image.point.tree;
        let mounted = image.loss.map_or_else(|| tree.clone(), |loss| tree.after(loss)).mount(root)?;
        let random = Rng::with_seed(image.seed);
        let notes = Notes::current();
        notes.lock().has_faults |= image.loss.is_some();
        Ok(Self {
            has_inherited_lost_pages: !mounted.tree.lost_pages.is_empty(),
            mounted,
            faults: Faults::default(),
            notes,
            observer: None,
            recording: None,
            random,
            broken: None,
        })
    }

    pub(super) fn knows(&self, inode: Inode) -> bool {
        self.mounted.id(inode).is_some()
    }

    pub(super) fn needs_reads(&self) -> bool {
        self.faults.needs_reads() || !self.mounted.tree.lost_pages.is_empty()
    }

    pub(super) fn detach(&mut self) {
        self.faults.repair();
        self.mounted.tree.lost_pages.clear();
    }

    pub(super) fn killed(&mut self) -> io::Result<Image> {
        self.broken.take().map_or(Ok(()), Err)?;
        Ok(Image { point: self.point(String::new())?, loss: None, seed: self.random.u64(..) })
    }

    pub(super) fn crashed(&mut self) -> io::Result<Image> {
        Ok(Image { loss: Some(Loss::All), ..self.killed()? })
    }

    pub(super) fn crashes(&mut self) -> io::Result<Vec<Image>> {
        let now = self.killed()?.point;
        self.record(&now);
        Ok(self.recording.replace(Recording::default()).unwrap_or_default().images)
    }

    /// Decides whether a call fails.
    pub(super) fn inject(&mut self, call: Call, inode: Inode) -> Result<(), Failure> {
        let is_first = !self.faults.has_failed();
        self.faults.on_call(call).inspect_err(|failure| {
            if is_first {
                let id = self.mounted.find(inode).ok().flatten();
                let path = id.map_or("a deleted file".into(), |id| self.mounted.tree.path(id));
                self.notes.lock().last_failure = Some(format!("{call} of {} {failure}", path.display()));
            }
        })
    }

    /// Makes a directory durable, or the pages of a file that hold `bytes`.
    pub(super) fn sync(&mut self, call: Call, inode: Inode, bytes: Range<u64>) -> Result<(), Failure> {
        let result = self.inject(call, inode);
        self.simulate(|device| {
            let Some(id) = device.mounted.scan_one(inode)? else { return Ok(()) };
            if result.is_err() {
                device.mounted.tree.fail_fsync(id, &bytes);
                return Ok(());
            }
            if device.mounted.tree.is_dirty(id) {
                device.notes.note_progress();
            }
            if let Some(observer) = &mut device.observer {
                device.mounted.scan()?;
                observer(&device.mounted.tree, device.mounted.tree.path(id));
            } else if device.recording.is_some() && device.mounted.tree.is_dirty(id) {
                let point = device
                    .point(format!(" before an fsync of {}", device.mounted.tree.path(id).display()))?;
                device.record(&point);
            }
            device.mounted.tree.fsync(id, &bytes);
            if device.has_inherited_lost_pages
                && device.mounted.tree.lost_pages.contains_key(&id)
                && mappings().iter().any(|mapping| mapping.inode == inode && mapping.is_writable)
            {
                device.notes.lock().has_mapped_lost_pages = true;
            }
            Ok(())
        });
        result
    }

    /// A `syncfs`.
    pub(super) fn sync_all(&mut self) -> Result<(), Failure> {
        let result = self.inject(Call::SyncFile, self.mounted.root_inode());
        self.sync_each(if result.is_ok() { Tree::fsync } else { Tree::fail_fsync });
        result
    }

    /// A `sync`.
    pub(super) fn write_back(&mut self) {
        self.sync_each(Tree::fsync);
    }

    fn sync_each(&mut self, sync: fn(&mut Tree, Id, &Range<u64>)) {
        self.simulate(|device| {
            let point = device.point(" before a sync of the file system".into())?;
            device.record(&point);
            point.tree.nodes.keys().for_each(|id| sync(&mut device.mounted.tree, *id, &WHOLE_FILE));
            Ok(())
        });
    }

    pub(super) fn evict(&mut self, inode: Inode, bytes: Range<u64>) {
        self.simulate(|device| device.mounted.evict(inode, &bytes));
    }

    pub(super) fn before_write(&mut self, inode: Inode, is_empty: bool) {
        // No fsync shows the moment between the truncation of a file and its new content.
        if is_empty && self.recording.is_some() {
            self.simulate(|device| {
                let Some(id) = device.mounted.scan_one(inode)? else { return Ok(()) };
                if device.mounted.tree.is_dirty(id) {
                    let when = format!(" after the truncation of {}", device.mounted.tree.path(id).display());
                    let image = Image { point: device.point(when)?, loss: None, seed: device.random.u64(..) };
                    device.recording.get_or_insert_default().images.push(image);
                }
                Ok(())
            });
        }
    }

    /// Records a write of `bytes` to a file that had the length `file_len`.
    pub(super) fn after_write(&mut self, inode: Inode, bytes: Range<u64>, file_len: u64) {
        self.notes.note_progress();
        self.simulate(|device| {
            if let Some(id) = device.mounted.find(inode)? {
                device.mounted.tree.record_write(id, &bytes, file_len);
            }
            Ok(())
        });
    }

    fn simulate(&mut self, work: impl FnOnce(&mut Self) -> io::Result<()>) {
        if let Err(error) = work(self) {
            self.broken = Some(error);
        }
    }

    fn point(&mut self, when: String) -> io::Result<Arc<Point>> {
        self.mounted.scan()?;
        Ok(Arc::new(Point { tree: self.mounted.tree.clone(), when }))
    }

    fn record(&mut self, point: &Arc<Point>) {
        let Some(recording) = &mut self.recording else { return };
        let mut losses = vec![None];
        let durable = Some(point.tree.after(Loss::All));
        if recording.durable != durable {
            recording.durable = durable;
            losses.push(Some(Loss::All));
        }
        // A file that has durable data has more to lose than a new one.
        let tears = point.tree.unsynced_files().iter().map(|(_, is_new)| if *is_new { 1 } else { 2 }).max();
        losses.extend((0..tears.unwrap_or(0)).map(|_| Some(Loss::Torn(self.random.u64(..)))));
        let image = |loss| Image { point: point.clone(), loss, seed: self.random.u64(..) };
        recording.images.extend(losses.into_iter().map(image));
    }
}
