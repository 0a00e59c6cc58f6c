//! `backup` and `restore`.

use std::path::{Path, PathBuf};

use clap::Args;
use openconsensus_network_grpc::cluster::format_id;
use serde_json::{Value, json};

use super::ClientArgs;
use super::new_cluster::{FenceArgs, TermArgs, print_next_steps, to_json, with_progress};
use super::source::SourceArgs;
use super::values::trimmed;
use crate::address::{parse_address, parse_reachable};
use crate::client::ClientError;
use crate::process::outcome::{Exit, Failure, Result, say};
use crate::process::progress::Progress;
use crate::repair::{self, BackupFile, BackupInfo};
use crate::{Profile, Program, Store};

/// `backup`.
#[derive(Clone, Debug, Args)]
pub struct BackupArgs<P: Program> {
    #[command(flatten)]
    client: ClientArgs<P>,
    /// The node to back up; default: the first available endpoint or member, or with --local the first
    /// endpoint
    #[arg(long, value_name = "HOST:PORT", value_parser = trimmed(parse_address))]
    node: Option<String>,
    /// Back up the node's local state, which may lack acknowledged writes. Works without a quorum
    #[arg(long)]
    local: bool,
    /// Compress the file with zstd. `restore` recognizes it
    #[arg(long)]
    compress: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// The output file; once complete and verified, it replaces an earlier backup of the same cluster, but no
    /// other file
    file: PathBuf,
}

/// `restore`.
#[derive(Clone, Debug, Args)]
pub struct RestoreArgs {
    /// A file from `backup`
    file: PathBuf,
    /// Only verify and describe the file
    #[arg(long, conflicts_with_all = ["id", "address", "data_dir", "no_fence", "replace_live", "from_cluster"])]
    check: bool,
    /// The id of the first node of the new cluster; by default a random one
    #[arg(long)]
    id: Option<u64>,
    /// Where other nodes will reach it
    #[arg(long, value_name = "HOST:PORT", value_parser = trimmed(parse_reachable), required_unless_present = "check")]
    address: Option<String>,
    /// Its new data directory
    #[arg(long, value_name = "DIR", required_unless_present = "check")]
    data_dir: Option<PathBuf>,
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    fence: FenceArgs,
    #[command(flatten)]
    term: TermArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Writes a backup of a running cluster on the store `S`.
///
/// # Errors
///
/// No node can serve it, the file cannot be written, or it exists and is not a backup of this cluster. An
/// existing file then stays unchanged.
pub async fn backup<P: Program, S: Store>(args: BackupArgs<P>) -> Result<Exit> {
    if args.file.as_os_str() == "-" {
        return Err(Failure::usage(
            "a backup is verified on disk, so it cannot go to standard output: name a file",
        ));
    }
    let admin = args.client.admin()?;
    let saved = Progress::during("waiting for a snapshot", async |progress| {
        let parts = match (args.node.as_deref(), args.local) {
            (Some(node), true) => admin.backup_local(node).await?,
            (None, true) => admin.backup_local(args.client.first_endpoint()).await.map_err(suggest_node)?,
            (Some(node), false) => admin.backup(node).await?,
            (None, false) => admin.backup_from_any().await?,
        };
        if args.compress {
            return BackupFile::<S>::download_compressed(parts, &args.file, &P::PROFILE, progress).await;
        }
        BackupFile::<S>::download(parts, &args.file, &P::PROFILE, progress).await
    });
    let info = saved.await?;
    if args.json {
        say!("{}", info_json(&args.file, &info))?;
    } else {
        say!("{}: {info}", args.file.display())?;
    }
    Ok(Exit::Done)
}

/// Creates a cluster from a backup, or only verifies the backup.
///
/// # Errors
///
/// The backup is invalid or not of the pinned cluster, or the data directory is not empty. Nothing is
/// created.
pub async fn restore<S: Store>(args: RestoreArgs, program: &Profile, store: &S) -> Result<Exit> {
    let RestoreArgs { file, id, address, data_dir, source, fence, term, json, .. } = args;
    let backup =
        Progress::during("verifying the backup", async |_| BackupFile::<S>::open(&file, program)).await?;
    let (Some(address), Some(data_dir)) = (address, data_dir) else {
        if json {
            say!("{}", info_json(&file, backup.info()))?;
        } else {
            say!("{}: {}", file.display(), backup.info())?;
        }
        return Ok(Exit::Done);
    };
    source.check(program, &file, backup.info().cluster_id)?;
    let target = term.target(data_dir, address);
    let restored = Progress::during("creating the store", async |progress| {
        repair::restore_with(store, &backup, id, fence.old_nodes(), &with_progress(&target, progress)).await
    });
    let new = restored.await?;
    if json {
        let mut output = to_json(&new, &target);
        output["backup"] = info_json(&file, backup.info());
        output["fencing"] = (!fence.no_fence).into();
        say!("{output}")?;
    } else {
        say!("{}: {}", file.display(), backup.info())?;
        fence.warning().map_or(Ok(()), |warning| say!("{warning}"))?;
        print_next_steps(program, &new, &target, &fence)?;
    }
    Ok(Exit::Done)
}

fn suggest_node(error: ClientError) -> Failure {
    let mut failure = Failure::from(error);
    if failure.exit == Exit::Unavailable {
        failure.text += "; --local uses only the first endpoint: choose another with --node";
    }
    failure
}

fn info_json(file: &Path, info: &BackupInfo) -> Value {
    json!({
        "file": file.to_string_lossy(),
        "cluster": info.cluster,
        "source_cluster_id": format_id(info.cluster_id),
        "index": info.last.index,
        "term": info.last.term,
        "size_bytes": info.size_bytes,
        "members": info.members,
    })
}
