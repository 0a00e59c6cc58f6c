//! `kv backup` and `restore`.

use std::io::Write;
use std::path::{Path, PathBuf};

use clap::Args;
use cli_common::atomic_file::AtomicFile;
use openconsensus_memstore::kv::Kv;
use openconsensus_redb::Backup;

use super::folder::NewFolder;
use super::{Origin, TermArgs, found, say_next};
use crate::address::{parse_address, parse_reachable};
use crate::cli::ClientArgs;
use crate::outcome::{Exit, Failure, Result, say};

/// `kv backup`.
#[derive(Clone, Debug, Args)]
pub struct BackupArgs {
    #[command(flatten)]
    client: ClientArgs,
    /// The node to back up; default: the first available endpoint, or with --local the first endpoint
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address)]
    node: Option<String>,
    /// Back up the node's local state, which may lack acknowledged writes. Works without a quorum
    #[arg(long)]
    local: bool,
    /// The output file; once complete and verified, it replaces any existing file
    file: PathBuf,
}

/// `kv restore`.
#[derive(Clone, Debug, Args)]
pub struct RestoreArgs {
    /// A file from `kv backup`
    file: PathBuf,
    /// Only verify and describe the file
    #[arg(long, conflicts_with_all = ["id", "address", "data_dir"])]
    check: bool,
    /// The id of the first node of the new cluster
    #[arg(long, required_unless_present = "check")]
    id: Option<u64>,
    /// Where other nodes will reach it
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_reachable, required_unless_present = "check")]
    address: Option<String>,
    /// Its new data directory
    #[arg(long, value_name = "DIR", required_unless_present = "check")]
    data_dir: Option<PathBuf>,
    #[command(flatten)]
    term: TermArgs,
}

/// Writes a backup of a running cluster: its state at one moment, as one node has it.
///
/// # Errors
///
/// The node does not answer, or the file cannot be written. There is no file then.
pub async fn backup(args: BackupArgs) -> Result<Exit> {
    let file = &args.file;
    let wrong =
        |error: std::io::Error| Failure::negative(format!("cannot write {}: {error}", file.display()));
    if file.as_os_str() == "-" {
        return Err(Failure::usage(
            "a backup is verified on disk, so it cannot go to standard output: name a file",
        ));
    }
    let client = args.client.client()?;
    let mut parts = match (args.node.as_deref(), args.local) {
        (node, true) => client.backup_local(node.unwrap_or(args.client.first_endpoint())).await?,
        (Some(node), false) => client.backup(node).await?,
        (None, false) => client.backup_from_any().await?,
    };
    let mut output = AtomicFile::create(file).map_err(wrong)?;
    while let Some(part) = parts.next().await? {
        output.write_all(&part).map_err(wrong)?;
    }
    let content = describe(output.path())?;
    output.commit().map_err(wrong)?;
    say!("{}: {content}", file.display())?;
    Ok(Exit::Done)
}

/// Checks a backup, and says what is in it.
fn describe(path: &Path) -> Result<String> {
    let backup = open(path)?;
    let meta = backup.meta();
    let members: Vec<String> = meta.membership.membership.nodes().keys().map(u64::to_string).collect();
    Ok(format!(
        "cluster {:?} up to entry {}, {} bytes, all checksums valid; its members were {}",
        backup.cluster(),
        meta.last,
        meta.size_bytes.unwrap_or_default(),
        members.join(", ")
    ))
}

fn open(path: &Path) -> Result<Backup<Kv>> {
    if let Err(error) = path.metadata() {
        return Err(Failure::refused(format!("cannot read {}: {error}", path.display())));
    }
    Backup::open(path)
        .map_err(|error| Failure::refused(format!("{} is not a valid backup: {error}", path.display())))
}

/// Makes a new cluster of a backup, or only looks at it.
///
/// # Errors
///
/// The backup is damaged, or there is something in the data folder. There is no new one then.
pub async fn restore(args: RestoreArgs) -> Result<Exit> {
    let RestoreArgs { file, id, address, data_dir, term, .. } = args;
    let (Some(id), Some(address), Some(data_dir)) = (id, address, data_dir) else {
        say!("{}: {}", file.display(), describe(&file)?)?;
        return Ok(Exit::Done);
    };
    let backup = open(&file)?;
    let folder = NewFolder::create(&data_dir)?;
    found(folder.path(), id, backup.cluster(), &address, Origin::Backup(backup.snapshot()?), &term).await?;
    folder.finish()?;
    say_next(&data_dir, id, backup.cluster(), &address)?;
    Ok(Exit::Done)
}
