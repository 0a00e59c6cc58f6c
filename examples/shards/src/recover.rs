//! `shards recover`: builds a new deployment from the hosts that survived the loss of a quorum.
//!
//! The regions are the source of truth, so no replica of the directory has to survive.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use clap::Args;
use cli_common::new_directory::NewDirectory;
use cli_common::outcome::{Exit, Failure, Result, write_line};
use cli_common::progress::Progress;
use cli_common::stderr;
use openconsensus::{
    AppliedState, ClusterId, Groups, LogId, LogTime, RepairOptions, TokioRuntime, recover_cluster_with,
};
use openconsensus_service::unstable::address::parse_reachable;

use crate::control::DeploymentId;
use crate::data_dir;
use crate::directory::{DIRECTORY, replica_id};
use crate::region::Region;
use crate::server::FIRST_REGION;
use crate::store::{CACHE_MIB, Identity, RESTORING, Replica, Row, Store, Tables};
use crate::versions::{Lock, Timestamp, decode, from_millis};

mod plan;
mod survivor;

use plan::Piece;
use survivor::Survivor;

/// How much is copied in one transaction.
const BATCH_BYTES: usize = 16 << 20;

/// The id of the new deployment's first host.
const HOST: u64 = 1;

#[derive(Clone, Debug, Args)]
pub(crate) struct RecoverArgs {
    /// The data directories of all surviving hosts, which must be stopped. They stay unchanged
    #[arg(required = true, value_name = "DIR")]
    survivors: Vec<PathBuf>,
    /// The data directory to create for host 1 of the new deployment
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// The address of that host
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_reachable)]
    address: String,
    /// Continue if some key ranges have no surviving replica. Their keys are lost
    #[arg(long)]
    accept_missing_ranges: bool,
}

pub(crate) async fn run(args: RecoverArgs) -> Result<Exit> {
    let target = std::path::absolute(&args.data_dir)?;
    cli_common::data_dir::check_outside(&target, &args.survivors)?;
    let new = NewDirectory::create(&target)?;
    let scratch = tempfile::tempdir_in(new.path())?;
    let mut survivors: Vec<Survivor> = Vec::new();
    for (number, dir) in args.survivors.iter().enumerate() {
        stderr::line(format!("reading {} ({} of {})", dir.display(), number + 1, args.survivors.len()));
        let survivor = Survivor::read(dir, &scratch.path().join(number.to_string())).await;
        let survivor = survivor.map_err(|error| Failure::refused(format!("{}: {error}", dir.display())))?;
        if !survivor.has_log {
            stderr::line(format!(
                "{} has no log: its database is used as it is, and lacks the writes that only the log had",
                dir.display()
            ));
        }
        survivors.push(survivor);
    }
    let pieces = plan::pieces(&survivors).map_err(Failure::refused)?;
    let source = survivors.iter().find_map(|survivor| survivor.deployment);
    if let Some(source) = source {
        stderr::line(format!("the data is that of deployment {source}"));
    }
    pieces.iter().for_each(stderr::line);
    if pieces.iter().any(|piece| piece.source.is_none()) && !args.accept_missing_ranges {
        return Err(Failure::refused(
            "some key ranges have no surviving replica: name more directories, or pass --accept-missing-ranges",
        ));
    }
    let issued = survivors.iter().map(|survivor| survivor.issued).max().unwrap_or(0);
    let deployment = build(new.path(), &args.address, &pieces, issued, source).await?;
    drop(survivors);
    scratch.close()?;
    new.finish()?;
    write_line(format_args!(
        "Created deployment {deployment}. Keep the old hosts stopped, start this one, and let empty hosts join it:\n  \
         shards serve {HOST} --listen {address} --data-dir {} --join {address},HOST:PORT,...",
        args.data_dir.display(),
        address = args.address
    ))?;
    Ok(Exit::Done)
}

/// Creates a host with an empty directory group and one region that holds all pieces. The scheduler splits it
/// later.
async fn build(
    dir: &Path,
    address: &str,
    pieces: &[Piece<'_>],
    issued: Timestamp,
    source: Option<DeploymentId>,
) -> Result<DeploymentId> {
    let replicas = data_dir::open_stores(dir, HOST, CACHE_MIB)?;
    let (store, id) = (replicas.store(), replica_id(2, HOST));
    let space = store.write(false, |tables| tables.new_space()).await?;
    let mut region = Replica { id, space, region: Region::of_all_keys(FIRST_REGION), ..Replica::default() };
    let progress = Progress::new("ranges", Some(pieces.len() as u64));
    for piece in pieces {
        copy(piece, store, &mut region).await?;
        progress.advance(1);
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
    let time = issued.max(region.since).max(region.collected).max(from_millis(now));
    let applied = AppliedState {
        last_applied: LogId::new(1, 1),
        time: LogTime::from_millis(now),
        ..AppliedState::default()
    };
    let describe = move |tables: &mut Tables<'_>| {
        let directory = Replica { id, space: tables.new_space()?, ..Replica::default() };
        for (group, replica) in [(DIRECTORY, directory), (FIRST_REGION, region)] {
            tables.put_replica(group, &replica)?;
            tables.put_applied(group, &applied)?;
        }
        tables.put_time(time)
    };
    store.write(true, describe).await?;
    let bootstrap = async |group| {
        let (log, machine) = replicas.open(group, id).await?;
        // A deployment's id is that of its directory, without whose timestamps no region serves.
        let options = RepairOptions::default().fence(ClusterId::new(source.unwrap_or_default().bits()));
        recover_cluster_with(id, address.to_owned(), TokioRuntime, log, machine, options)
            .await
            .map_err(Failure::fatal)
    };
    bootstrap(FIRST_REGION).await?;
    let deployment = DeploymentId::new(bootstrap(DIRECTORY).await?.bits());
    store.identify(Identity { deployment: Some(deployment), ..Identity::new(&TokioRuntime) }).await?;
    Ok(deployment)
}

/// Copies versions, locks and rollback marks, so that readers resolve interrupted transactions as usual.
async fn copy(piece: &Piece<'_>, store: &Store, target: &mut Replica) -> io::Result<()> {
    let Some(source) = piece.source else { return Ok(()) };
    let mut part = source.replica.clone();
    (part.region.start, part.region.end) = (piece.start.clone(), piece.end.clone());
    target.collected = target.collected.max(part.collected);
    let (view, space, mut after) = (source.store.read()?, target.space, None);
    loop {
        let rows = view.rows(&part, after.as_ref(), BATCH_BYTES)?;
        let Some(last) = rows.last() else { return Ok(()) };
        after = Some(last.clone());
        for row in &rows {
            target.bytes += row.bytes();
            target.since = target.since.max(match row {
                Row::Version(_, inverted, _) => !inverted,
                Row::Lock(_, lock) => decode::<Lock>(lock)?.start,
                Row::Mark(_, RESTORING) => 0,
                Row::Mark(_, start) => *start,
            });
        }
        store.write(true, move |tables| rows.iter().try_for_each(|row| tables.put_row(space, row))).await?;
    }
}
