//! `recover`: continues with the most up-to-date survivor after a permanent loss of quorum.

use std::io::{self, BufRead};
use std::path::{Path, PathBuf};

use clap::Args;
use openconsensus_network_grpc::cluster::format_id;
use serde_json::{Value, json};

use super::new_cluster::{FenceArgs, TermArgs, print_next_steps, to_json, with_progress};
use super::source::SourceArgs;
use super::values::trimmed;
use crate::address::parse_reachable;
use crate::node::{discovery, fencing};
use crate::process::outcome::{Exit, Failure, Result, say};
use crate::process::progress::Progress;
use crate::repair::{self, Choice, Inspection, Survey, Survivor};
use crate::{NodeTypes, Profile, Store};

/// `recover`.
#[derive(Clone, Debug, Args)]
pub struct RecoverArgs {
    /// The data directories of all surviving nodes, including witnesses. The nodes must be stopped
    #[arg(required = true, value_name = "DIR")]
    dirs: Vec<PathBuf>,
    /// The data directory of the new cluster. The old ones stay unchanged
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Where other nodes will reach its first node
    #[arg(long, value_name = "HOST:PORT", value_parser = trimmed(parse_reachable))]
    address: String,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    fence: FenceArgs,
    #[command(flatten)]
    term: TermArgs,
    /// Print the result as JSON, and all other text on standard error
    #[arg(long)]
    json: bool,
}

/// Inspects the survivors, asks for confirmation, and creates a cluster from the most up-to-date one.
///
/// # Errors
///
/// No directory is usable, they belong to different clusters or not to the pinned one, or the operator does
/// not confirm. Nothing is changed.
pub async fn recover<S: Store>(args: RecoverArgs, program: &Profile, store: &S) -> Result<Exit> {
    if let Some(file) = args.dirs.iter().find(|dir| dir.is_file()) {
        return Err(Failure::refused(format!(
            "{} is a file, not a data directory: pass a backup to `{} restore`",
            file.display(),
            program.name()
        )));
    }
    let target = args.term.target(args.data_dir.clone(), args.address.clone());
    let survey = Progress::during("inspecting the survivors", async |progress| {
        Survey::take(store, &args.dirs, &with_progress(&target, progress)).await
    });
    let survey = survey.await?;
    survey.inspections().iter().try_for_each(|inspection| args.print(&describe(inspection)))?;
    let Some(choice) = survey.choose()? else {
        return Err(Failure::refused(format!(
            "none of these directories has an intact state: pass a backup, or a file of their snapshots/ if there is one, to `{} restore`",
            program.name()
        )));
    };
    args.source.check(program, &choice.survivor.dir, choice.survivor.cluster_id)?;
    explain(&choice).iter().try_for_each(|line| args.print(line))?;
    let Choice { survivor, last, beyond_gap, complete_upto, .. } = choice;
    let fenced = args.warn_of_successors()?;
    args.confirm(&survivor.dir)?;
    let recovered = Progress::during("recovering", async |progress| {
        repair::recover(store, survivor, args.fence.old_nodes(), &with_progress(&target, progress)).await
    });
    let new = recovered.await?;
    if args.json {
        let mut output = to_json(&new, &target);
        output["source"] = survivor_json(survivor);
        output["complete_upto"] = complete_upto.into();
        output["last_index"] = last.index.into();
        output["replayed"] = survivor.replays.iter().map(|(dir, _)| dir.to_string_lossy()).collect();
        output["beyond_gap"] = beyond_gap.map(survivor_json).into();
        output["fenced"] = fenced.into();
        output["fencing"] = (!args.fence.no_fence).into();
        output["survivors"] = survey.inspections().iter().map(inspection_json).collect();
        say!("{output}")?;
    } else {
        print_next_steps(program, &new, &target, &args.fence)?;
    }
    Ok(Exit::Done)
}

impl RecoverArgs {
    fn print(&self, line: &str) -> Result<()> {
        if self.json {
            Progress::hidden().say(line);
            return Ok(());
        }
        say!("{line}")
    }

    /// Prints a warning for each fenced directory, and returns them as JSON.
    fn warn_of_successors(&self) -> Result<Vec<Value>> {
        let mut fenced = Vec::new();
        for dir in &self.dirs {
            let Some(successor) = fencing::successor(dir)? else { continue };
            self.print(&format!(
                "LATER WRITES MAY BE LOST: {} was fenced by its successor, cluster {successor}. The new cluster will have none of the \
                 writes that the successor has acknowledged. To keep them, use that cluster, or recover from its directories.",
                dir.display()
            ))?;
            fenced.push(json!({ "data_dir": dir.to_string_lossy(), "successor": successor }));
        }
        Ok(fenced)
    }

    fn confirm(&self, source: &Path) -> Result<()> {
        self.fence.warning().map_or(Ok(()), |warning| self.print(warning))?;
        if self.yes {
            return Ok(());
        }
        self.print(&format!("Type yes to copy {} to {}:", source.display(), self.data_dir.display()))?;
        let mut input = String::new();
        io::stdin().lock().read_line(&mut input)?;
        if input.trim() == "yes" {
            Ok(())
        } else {
            Err(Failure::refused("nothing was changed; confirm with yes, or pass --yes"))
        }
    }
}

/// What the new cluster will have, and what is lost.
fn explain<C: NodeTypes>(choice: &Choice<'_, C>) -> Vec<String> {
    let Choice { survivor, last, beyond_gap, complete_upto, .. } = choice;
    let id = survivor.id;
    let mut lines = vec![format!(
        "The data is that of cluster {:?} with the id {}.",
        survivor.cluster,
        format_id(survivor.cluster_id)
    )];
    lines.extend(survivor.is_witness.then(|| {
        format!("No full replica has data, but the witness {id} has the whole log. It becomes a full replica: start it without --witness.")
    }));
    lines.extend(survivor.replays.iter().map(|(dir, log)| {
        format!(
            "The log of the witness in {} is replayed on node {id}, up to entry {}.",
            dir.display(),
            log.last
        )
    }));
    let advice = if discovery::has_conflict(&survivor.dir) {
        "Its history conflicts with that of the other nodes: the writes that they have acknowledged since are lost."
    } else {
        "Name every directory that survives, also that of a witness. If a majority of the old cluster can still be \
         started, start it instead: nothing is lost then."
    };
    lines.push(format!(
        "Node {id} is the most up-to-date. The new cluster has everything up to its entry {last}, and up to entry {complete_upto} \
         nothing is missing. Writes are lost that were acknowledged and are on lost nodes only. {advice}"
    ));
    lines.extend((survivor.log_lost.is_some() && survivor.replays.is_empty()).then(|| {
        format!(
            "This is a last resort: the log of node {id} is lost, and no other directory is as recent as its state. The writes \
             that its log had after entry {last} are lost too, acknowledged or not."
        )
    }));
    lines.extend(beyond_gap.map(|Survivor { dir, log, .. }| {
        format!(
            "ACKNOWLEDGED WRITES WILL BE LOST: the old cluster committed entries up to at least {}. The witness in {} has entries up \
             to {}, but cannot be replayed: it has purged those up to {}, and no survivor has all of them. Look for a more recent \
             replica or backup, and keep that directory.",
            log.hard_state.commit.max(log.purged.index),
            dir.display(),
            log.last,
            log.purged
        )
    }));
    lines
}

fn describe<C: NodeTypes>(inspection: &Inspection<C>) -> String {
    match inspection {
        Inspection::Usable(Survivor { dir, id, log, log_lost: None, .. }) => format!(
            "{}: node {id}, last entry {}, committed up to {} as far as it knows",
            dir.display(),
            log.last,
            log.hard_state.commit
        ),
        Inspection::Usable(Survivor { dir, id, log, log_lost: Some(lost), .. }) => {
            format!(
                "{}: node {id}, whose log is lost; its state is complete up to entry {}: {lost}",
                dir.display(),
                log.last
            )
        }
        Inspection::Witness(Survivor { dir, id, log, .. }) => format!(
            "{}: node {id}, a witness with the entries after {} up to {}, committed up to {} as far as it knows",
            dir.display(),
            log.purged,
            log.last,
            log.hard_state.commit
        ),
        Inspection::Unusable { dir, reason } => format!("{}: cannot be used: {reason}", dir.display()),
    }
}

fn inspection_json<C: NodeTypes>(inspection: &Inspection<C>) -> Value {
    match inspection {
        Inspection::Usable(survivor) | Inspection::Witness(survivor) => survivor_json(survivor),
        Inspection::Unusable { dir, reason } => json!({ "data_dir": dir.to_string_lossy(), "error": reason }),
    }
}

fn survivor_json<C: NodeTypes>(survivor: &Survivor<C>) -> Value {
    json!({
        "data_dir": survivor.dir.to_string_lossy(),
        "id": survivor.id,
        "source_cluster_id": format_id(survivor.cluster_id),
        "index": survivor.log.last.index,
        "term": survivor.log.last.term,
        "committed_index": survivor.log.hard_state.commit,
        "log_lost": survivor.log_lost,
        "purged_index": survivor.log.purged.index,
        "is_witness": survivor.is_witness,
    })
}
