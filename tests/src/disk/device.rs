//! `Device`: follows the writes and fsyncs in one directory, and derives the images of crashes from them.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fastrand::Rng;

use super::faults::{Failure, Faults};
use super::mounted::{Inode, Mounted};
use super::tree::{Loss, Tree};

/// A description lists this many files of each kind.
const PATHS_SHOWN: usize = 8;

const NEVER_FSYNCED: &str = ". If the store relies on a file that was never fsynced, then either it lacks an \
    fsync, or it syncs in a way that this disk cannot see: `O_SYNC`, `msync`, `syncfs`, io_uring, or a raw \
    system call, as rustix makes";

/// A moment at which a crash can happen.
#[derive(Default)]
struct Point {
    tree: Tree,
    when: String,
}

/// What a crash leaves. The default is an empty disk.
#[derive(Clone, Default)]
pub(super) struct Image {
    point: Arc<Point>,
    /// `None` for a kill.
    loss: Option<Loss>,
    seed: u64,
}

impl Image {
    pub(super) fn describe(&self) -> String {
        let Point { tree, when } = &*self.point;
        let crash = match self.loss {
            None => "a kill",
            Some(Loss::All) => "a power loss",
            Some(Loss::Inherited | Loss::Random(_) | Loss::Torn(_)) => "a power loss with torn writes",
        };
        let files = tree.unsynced_files();
        let data = |is_new| files.iter().filter(|file| file.1 == is_new).map(|file| file.0.clone()).collect();
        let kinds: [(_, Vec<PathBuf>); 4] = [
            ("the latest writes to", data(false)),
            ("the data, never fsynced, of", data(true)),
            ("the directory entries of", tree.unsynced_names()),
            ("the removal of", tree.unsynced_removals()),
        ];
        let hint = if self.loss.is_some() && !kinds[1].1.is_empty() { NEVER_FSYNCED } else { "" };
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

pub(super) struct Device {
    mounted: Mounted,
    pub(super) faults: Faults,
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
        Ok(Self { mounted, faults: Faults::default(), recording: None, random, broken: None })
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

    pub(super) fn fsync(&mut self, inode: Inode) -> Result<(), Failure> {
        let result = self.faults.on_fsync();
        self.simulate(|device| {
            let Some(id) = device.mounted.scan_one(inode)? else { return Ok(()) };
            if result.is_err() {
                device.mounted.fail_fsync(id);
                return Ok(());
            }
            if device.recording.is_some() && device.mounted.tree.is_dirty(id) {
                let point = device
                    .point(format!(" before an fsync of {}", device.mounted.tree.path(id).display()))?;
                device.record(&point);
            }
            device.mounted.fsync(inode);
            Ok(())
        });
        result
    }

    pub(super) fn before_write(&mut self, inode: Inode, is_empty: bool) -> Result<(), Failure> {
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
        self.faults.on_write(inode)
    }

    pub(super) fn after_write(&mut self, inode: Inode, bytes: impl FnOnce() -> Range<u64>) {
        self.mounted.mark_dirty(inode, bytes);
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
