//! `kv recover`: a majority is lost for good, and the cluster goes on with the node that has most.

use std::io::{self, BufRead};
use std::path::{Path, PathBuf};

use clap::Args;
use openconsensus::{ClusterId, Payload, RaftLogReader, RaftLogStorage, RaftStateMachine};
use openconsensus_memstore::kv::Kv;
use openconsensus_redb::kv::KvApplication;
use openconsensus_redb::{Identity, OpenError, Options, Survivor};
use openconsensus_wal::WalOptions;

use super::folder::{LOG_AND_STATE, NewFolder, STATE};
use super::{Origin, TermArgs, found, say_next};
use crate::address::parse_reachable;
use crate::migrate;
use crate::outcome::{Exit, Failure, Result, say};
use crate::serve::{Stores, open_stores};
use openconsensus_service::node::fencing::Targets;

const READ_BYTES_MAX: u64 = 1 << 20;

/// `kv recover`.
#[derive(Clone, Debug, Args)]
pub struct RecoverArgs {
    /// The data directories of all surviving nodes, which must be stopped
    #[arg(required = true, value_name = "DIR")]
    folders: Vec<PathBuf>,
    /// The data directory of the new cluster. The old ones stay unchanged
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Where other nodes will reach its first node
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_reachable)]
    address: String,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// Do not stop the old cluster's nodes. Use this for a rehearsal on a copy of a live cluster's data
    #[arg(long)]
    no_fence: bool,
    #[command(flatten)]
    term: TermArgs,
}

/// Looks at what is left, and makes a new cluster of the node that has most.
///
/// # Errors
///
/// Nothing in the folders is sound, they are of different clusters, or the operator does not agree. Nothing is changed then.
pub async fn recover(args: RecoverArgs) -> Result<Exit> {
    cli_common::data_dir::check_outside(&args.data_dir, &args.folders)?;
    let mut survivors = look(args.folders)?;
    let Some(latest) = Survivor::latest(&survivors).map_err(Failure::refused)? else {
        return Err(Failure::refused(
            "none of these directories has an intact state: pass a backup, or a file of their snapshots/, to `kv restore`",
        ));
    };
    let Survivor { folder, identity, log_lost, .. } = survivors.swap_remove(latest.place);
    let id = identity.node.parse().map_err(|_| {
        Failure::refused(format!("{} belongs to {identity}, which is not a kv node", folder.display()))
    })?;
    say!(
        "Node {id} is the most up-to-date. The new cluster has everything up to its entry {}, and up to entry {} nothing is missing. Writes are \
         lost that were acknowledged and are on lost nodes only. If a majority of the old cluster can still be started, start it \
         instead: nothing is lost then.",
        latest.last,
        latest.complete_upto
    )?;
    let (content, origin) = match log_lost {
        None => (&LOG_AND_STATE[..], Origin::Node),
        Some(_) => {
            say!(
                "This is a last resort: the log of node {id} is lost, and no other directory is as recent as its state. Writes are \
                 lost, too, that its log had after entry {}, acknowledged or not.",
                latest.last
            )?;
            (&STATE[..], Origin::State)
        }
    };
    if !args.no_fence {
        say!(
            "Once started, the new cluster stops every old node that it reaches. For a rehearsal, pass --no-fence."
        )?;
    }
    if !args.yes {
        say!("Type yes to copy {} to {}:", folder.display(), args.data_dir.display())?;
        let mut answer = String::new();
        io::stdin().lock().read_line(&mut answer)?;
        if answer.trim() != "yes" {
            return Err(Failure::refused("nothing was changed"));
        }
    }
    let new = NewFolder::create(&args.data_dir)?;
    new.copy(&folder, content)?;
    let cluster = found(new.path(), id, &identity.cluster, &args.address, origin, &args.term).await?;
    if !args.no_fence {
        // The survivor may itself be fencing an even older cluster.
        let mut targets = Targets::load(&folder)?;
        let members = recent_members(new.path(), &identity).await?;
        targets.nodes.extend(members.into_iter().filter(|(id, _)| *id != cluster && !id.is_none()));
        targets.save_in(new.path())?;
    }
    new.finish()?;
    say_next(&args.data_dir, id, &identity.cluster, &args.address)?;
    Ok(Exit::Done)
}

/// The cluster ids and addresses in the applied membership and in all later ones, committed or not.
async fn recent_members(dir: &Path, identity: &Identity) -> Result<Vec<(ClusterId, String)>> {
    let Stores { mut log, mut state_machine, .. } =
        open_stores(dir, identity, KvApplication, None, &WalOptions::default(), &Options::default())?;
    let (stored, applied) = (log.load().await?, state_machine.applied_state().await?);
    let mut memberships = vec![applied.membership.membership];
    let (mut reader, mut next) = (log.reader(), applied.last_applied.index.max(stored.purged.index) + 1);
    loop {
        let entries = reader.read(next..stored.last.index + 1, READ_BYTES_MAX).await?;
        if entries.is_empty() {
            break;
        }
        next = entries.range().end;
        for entry in entries.iter() {
            if let Payload::Membership(membership) = &entry.payload {
                memberships.push(membership.clone());
            }
        }
    }
    let members = memberships
        .iter()
        .flat_map(|one| one.nodes().values().map(|address| (one.cluster(), address.clone())));
    Ok(members.collect())
}

/// Says what each folder has, and returns those that are of use.
fn look(folders: Vec<PathBuf>) -> Result<Vec<Survivor<Kv>>> {
    let mut survivors = Vec::new();
    for folder in folders {
        let name = folder.display().to_string();
        migrate::check_not_interrupted(&folder)?;
        match Survivor::<Kv>::look(&folder) {
            Ok(found) => {
                let (node, last, commit) =
                    (&found.identity.node, found.log.last, found.log.hard_state.commit);
                match &found.log_lost {
                    None => {
                        say!(
                            "{name}: node {node}, last entry {last}, committed up to {commit} as far as it knows"
                        )?;
                    }
                    Some(lost) => {
                        say!(
                            "{name}: node {node}, whose log is lost; its state has all up to entry {last}: {lost}"
                        )?;
                    }
                }
                survivors.push(found);
            }
            // The directory may hold the latest writes, so it must not be skipped.
            Err(
                error @ (OpenError::Locked { .. }
                | OpenError::Io { .. }
                | OpenError::UnsupportedFormat { .. }
                | OpenError::NeedsMigration { .. }),
            ) => {
                return Err(Failure::refused(migrate::explain(&folder, &error)));
            }
            Err(error) => say!("{name}: cannot be used: {error}")?,
        }
    }
    Ok(survivors)
}
