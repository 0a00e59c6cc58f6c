//! Starts processes beside a serving cluster. They must not stop it, lower its fault tolerance, or lose its
//! writes.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use openconsensus_harness::poll;

use super::fleet::address;
use super::orchestrator::{Orchestrator, POLL_INTERVAL, READY_DEADLINE};
use crate::Error;
use crate::cluster::LeaseModel;
use crate::load::Load;
use crate::processes::message;

/// The member whose directory is copied, and whose machine a stray may take.
const SOURCE: usize = 2;
/// The members that no step stops.
const OTHERS: [usize; 2] = [0, 1];
const EXIT_DEADLINE: Duration = Duration::from_secs(15);

/// What a stray process finds in its directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Directory {
    Restored,
    Empty,
    Recovered,
    /// A copy of a member's, taken at its last restart.
    Cloned,
    /// Such a copy that lacks acknowledged writes for certain.
    RolledBack,
    /// Not emptied after a rehearsal of a restore.
    Rehearsed,
    /// Not emptied after it has served as a cluster of its own.
    Unrelated,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    /// The machine of a member, which has failed.
    OfMember,
    /// Two new machines, with the list of the members.
    Unlisted,
    /// A new machine, which has added itself to that list.
    Listed,
    /// A new machine with all flags of a member, including `--advertise`.
    WithFlags,
}

const DIRECTORIES: [Directory; 7] = [
    Directory::Restored,
    Directory::Empty,
    Directory::Recovered,
    Directory::Cloned,
    Directory::RolledBack,
    Directory::Rehearsed,
    Directory::Unrelated,
];
/// Their number has no factor in common with that of the directories, so consecutive seeds reach every pair.
const PLACES: [Place; 4] = [Place::OfMember, Place::Unlisted, Place::Listed, Place::WithFlags];

impl Orchestrator<'_> {
    /// Starts the strays that `seed` stands for, destroys them, and then fails one member.
    pub(super) async fn start_strays(&mut self, seed: u64, load: &Load<LeaseModel>) -> Result<(), Error> {
        let directory = DIRECTORIES[(seed % DIRECTORIES.len() as u64) as usize];
        let place = PLACES[(seed % PLACES.len() as u64) as usize];
        self.say(load, &format!("strays: {directory:?}, {place:?}"));
        self.require_write(load, "before the strays").await?;
        self.require_ready("before the strays").await?;
        let copy = self.save(directory, load).await?;

        let mut peers: Vec<_> = self.fleet.nodes.iter().map(|node| node.machine).collect();
        let member = peers[SOURCE];
        let strays = match place {
            Place::OfMember => {
                self.fleet.nodes[SOURCE].stop(false).await?;
                self.fleet.nodes[SOURCE].wipe();
                vec![SOURCE]
            }
            Place::Unlisted => vec![self.fleet.add(SOURCE), self.fleet.add(SOURCE)],
            Place::Listed | Place::WithFlags => vec![self.fleet.add(SOURCE)],
        };
        for index in strays.iter().copied() {
            let machine = self.fleet.nodes[index].machine;
            let advertised = if place == Place::WithFlags { member } else { machine };
            peers.extend((place == Place::Listed).then_some(machine));
            self.fill(index, directory, &copy, &address(advertised)).await?;
            self.fleet.nodes[index].claims = Some((advertised, peers.clone()));
            self.start(index, None, load).await?;
        }
        tokio::time::sleep(self.stall_time).await; // paces the strays, which may act at any time
        self.require_members(if place == Place::OfMember { &OTHERS } else { &[0, 1, SOURCE] })?;
        self.require_write(load, "beside the strays").await?;

        let is_copy = matches!(directory, Directory::Cloned | Directory::RolledBack);
        if matches!(directory, Directory::Rehearsed | Directory::Unrelated) {
            self.stop_once_suspended(&strays).await?;
        } else if directory != Directory::Empty && !(is_copy && place == Place::OfMember) {
            self.require_exits(&strays).await?;
        }
        if place == Place::OfMember && !self.fleet.nodes[SOURCE].is_running() {
            self.say(load, "the stray has ended: start an empty node");
            self.fleet.nodes[SOURCE].stop(false).await?;
            self.fleet.nodes[SOURCE].wipe();
            self.start(SOURCE, None, load).await?;
        }
        self.destroy_strays((directory, place) == (Directory::Empty, Place::Listed), load).await
    }

    /// The cluster must then survive the loss of any member. `is_requested` if the stray was added as the
    /// runbook says.
    async fn destroy_strays(&mut self, is_requested: bool, load: &Load<LeaseModel>) -> Result<(), Error> {
        for mut stray in self.fleet.nodes.split_off(3) {
            stray.stop(false).await?;
        }
        self.require_write(load, "after the strays were destroyed").await?;
        if is_requested {
            let admin = self.admin();
            poll(READY_DEADLINE, POLL_INTERVAL, async || self.update_members(&admin).await).await?;
        }
        self.require_ready("after the strays").await?;
        let lost = self.rng.usize(0..3);
        self.stop(lost, load).await?;
        self.require_write(load, "after the strays, without one member").await
    }

    /// Returns a backup, or a copy of a member's directory.
    async fn save(&mut self, directory: Directory, load: &Load<LeaseModel>) -> Result<PathBuf, Error> {
        let copy = self.fleet.folder().join("copy");
        if matches!(directory, Directory::Restored | Directory::Rehearsed) {
            let endpoints = self.endpoints.list().join(",");
            self.fleet.run(&["backup", text(&copy)?, "--endpoints", &endpoints], true)?;
        } else if !matches!(directory, Directory::Empty | Directory::Unrelated) {
            self.stop(SOURCE, load).await?;
            copy_directory(&self.fleet.nodes[SOURCE].volume, &copy).map_err(message)?;
            self.start(SOURCE, None, load).await?;
            self.require_ready("after the copy").await?;
        }
        if directory != Directory::Cloned {
            tokio::time::sleep(Duration::from_millis(500)).await; // paces the writes that the copy lacks
            self.require_write(load, "after the copy").await?;
        }
        Ok(copy)
    }

    async fn fill(
        &mut self,
        index: usize,
        directory: Directory,
        copy: &Path,
        address: &str,
    ) -> Result<(), Error> {
        let volume = &self.fleet.nodes[index].volume;
        let target = [text(copy)?, "--address", address, "--data-dir", text(volume)?];
        match directory {
            Directory::Empty => Ok(()),
            Directory::Restored => self.fleet.run(&[&["restore"], &target[..]].concat(), false),
            Directory::Recovered => self.fleet.run(&[&["recover", "--yes"], &target[..]].concat(), false),
            Directory::Cloned | Directory::RolledBack => copy_directory(copy, volume).map_err(message),
            Directory::Rehearsed => self.use_apart(index, Some(copy)).await,
            Directory::Unrelated => self.use_apart(index, None).await,
        }
    }

    /// Leaves the directory of a single node that has served, and that was restored if there is a `backup`.
    async fn use_apart(&mut self, index: usize, backup: Option<&Path>) -> Result<(), Error> {
        // Clients call a member's machine, so its volume comes from a spare one.
        let host = if index == SOURCE { self.fleet.add(SOURCE) } else { index };
        let node = self.fleet.nodes.remove(host);
        if let Some(backup) = backup {
            let target = ["--address", &address(node.machine), "--data-dir", text(&node.volume)?];
            self.fleet.run(&[&["restore", text(backup)?, "--no-fence"], &target[..]].concat(), false)?;
        }
        let mut node = self.start_apart(vec![node]).await?.remove(0);
        node.stop(self.rng.bool()).await?;
        if host == index {
            self.fleet.nodes.insert(index, node);
        } else {
            self.fleet.nodes[index].volume = node.volume;
        }
        Ok(())
    }

    /// Fails unless each stray exits, or says that it rejects clients.
    async fn stop_once_suspended(&mut self, strays: &[usize]) -> Result<(), Error> {
        for index in strays {
            let node = &mut self.fleet.nodes[*index];
            let serves = async || match node.probe("/health").await {
                Ok(()) => Ok(true),
                Err(reason) if reason.contains("serves no clients") || !node.is_running() => Ok(false),
                Err(reason) => Err(reason),
            };
            if poll(EXIT_DEADLINE, POLL_INTERVAL, serves).await? {
                return Err(format!("the stray {} serves as a second cluster", node.machine));
            }
            node.stop(false).await?;
        }
        Ok(())
    }

    async fn require_exits(&mut self, strays: &[usize]) -> Result<(), Error> {
        let have_exited = async || {
            let is_running = strays.iter().any(|index| self.fleet.nodes[*index].is_running());
            if is_running {
                Err("a stray with data keeps running beside the cluster".to_owned())
            } else {
                Ok(())
            }
        };
        poll(EXIT_DEADLINE, POLL_INTERVAL, have_exited).await
    }

    fn require_members(&mut self, members: &[usize]) -> Result<(), Error> {
        match members.iter().find(|index| !self.fleet.nodes[**index].is_running()) {
            Some(index) => Err(format!("the member {} has exited", self.fleet.nodes[*index].machine)),
            None => Ok(()),
        }
    }
}

pub(super) fn text(path: &Path) -> Result<&str, Error> {
    path.to_str().ok_or_else(|| format!("{} is not UTF-8", path.display()))
}

fn copy_directory(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() { copy_directory(&from, &to) } else { fs::copy(from, to).map(drop) }?;
    }
    Ok(())
}
