//! `kv migrate`: converts a data directory from storage format 1.

use std::path::{Path, PathBuf};

use clap::Args;
use openconsensus::ClusterId;
use openconsensus_memstore::kv::Kv;
use openconsensus_migrate::{MigrateError, Options, is_interrupted, migrate, undo};
use openconsensus_network_grpc::cluster::parse_id;
use openconsensus_redb::OpenError;

use crate::outcome::{Exit, Failure, Result, say};

#[derive(Clone, Debug, Args)]
pub(crate) struct MigrateArgs {
    /// The data directory of a stopped node
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// A UUID or 32 hexadecimal digits: generate it once, and use it for every member. Optional for a
    /// one-node cluster
    #[arg(long, value_name = "ID", value_parser = parse_id)]
    cluster_id: Option<ClusterId>,
    /// Restore the old files, provided the node's term, vote and log have not changed since the migration
    #[arg(long, conflicts_with = "cluster_id")]
    undo: bool,
}

pub(crate) fn run(args: &MigrateArgs) -> Result<Exit> {
    let dir = args.data_dir.display();
    if args.undo {
        undo::<Kv>(&args.data_dir).map_err(failure)?;
        say!("{dir} is in format 1")?;
        return Ok(Exit::Done);
    }
    let mut options = Options::default();
    options.cluster_id = args.cluster_id;
    let report = migrate::<Kv>(&args.data_dir, &options).map_err(failure)?;
    let outcome = if report.was_migrated { "migrated" } else { "already in the current format" };
    let cluster = match report.cluster_id.bits() {
        0 => "no membership yet".into(),
        bits => format!("cluster id {bits:032x}"),
    };
    say!("{dir} is {outcome}: {}, {cluster}, last entry {}", report.identity, report.last)?;
    for name in report.skipped_snapshots {
        say!("skipped the corrupt snapshot {}: the state has its data", name.display())?;
    }
    if let Some(backup) = report.backup {
        say!("the old files are in {}: delete it once the cluster works", backup.display())?;
    }
    Ok(Exit::Done)
}

fn failure(error: MigrateError) -> Failure {
    match error {
        MigrateError::ClusterIdRequired => Failure::usage(format!(
            "{error}; run `uuidgen` once, and pass the result as --cluster-id on every member. If some are \
             migrated already, `kv migrate` on a stopped one prints their id"
        )),
        MigrateError::OtherClusterId { .. } => {
            Failure::refused(format!("{error}; if that id was wrong, run `kv migrate --undo` first"))
        }
        MigrateError::Store(OpenError::Io { .. }) => Failure::negative(error),
        _ => Failure::refused(error),
    }
}

/// Describes why the stores in `data_dir` cannot be opened, with the command to run if they need migration.
pub(crate) fn explain(data_dir: &Path, error: &OpenError) -> String {
    let dir = data_dir.display();
    match error {
        OpenError::NeedsMigration { version, .. } => format!(
            "{dir} has storage format {version} of an earlier release, and is unchanged: stop all members and run \
             `kv migrate --data-dir {dir}`, with the same --cluster-id on each"
        ),
        error => error.to_string(),
    }
}

/// Rejects a directory whose files a migration has partly moved. They would otherwise look lost.
pub(crate) fn check_not_interrupted(data_dir: &Path) -> Result<()> {
    if !is_interrupted(data_dir) {
        return Ok(());
    }
    let dir = data_dir.display();
    Err(Failure::refused(format!(
        "a migration was interrupted: run `kv migrate --data-dir {dir}` again, with the same options"
    )))
}
