//! The flags and output that `restore` and `recover` share.

use std::path::PathBuf;

use clap::Args;
use openconsensus_network_grpc::cluster::format_id;
use serde_json::{Value, json};

use crate::Profile;
use crate::process::outcome::{Result, say};
use crate::process::progress::Progress;
use crate::repair::{NewCluster, OldNodes, Target};

#[derive(Clone, Debug, Args)]
pub(super) struct TermArgs {
    /// Start in a term above this one, if terms serve as fencing tokens. The first term is always at least
    /// the Unix time in seconds
    #[arg(long, value_name = "TERM")]
    after_term: Option<u64>,
}

impl TermArgs {
    pub(super) fn target(&self, data_dir: PathBuf, address: String) -> Target {
        let target = Target::new(data_dir, address);
        Target { options: target.options.after_term(self.after_term.unwrap_or(0)), ..target }
    }
}

#[derive(Clone, Debug, Args)]
pub(super) struct FenceArgs {
    /// Do not stop the old cluster's nodes. Use this for a rehearsal on a copy of a live cluster's data
    #[arg(long)]
    pub(super) no_fence: bool,
    /// Stop the old cluster even if it still serves, and lose the writes that only it has. Without this flag,
    /// the new node does not start beside a cluster that has a quorum
    #[arg(long, conflicts_with = "no_fence")]
    replace_live: bool,
}

impl FenceArgs {
    pub(super) fn old_nodes(&self) -> OldNodes {
        match (self.no_fence, self.replace_live) {
            (true, _) => OldNodes::Ignore,
            (false, true) => OldNodes::ReplaceLive,
            (false, false) => OldNodes::Fence,
        }
    }

    pub(super) fn warning(&self) -> Option<&'static str> {
        (!self.no_fence).then_some(if self.replace_live {
            "Once started, the new cluster stops the old nodes in its --peers, and after a recovery at their old addresses, \
             even if the old cluster is serving."
        } else {
            "The new cluster starts only if the old one has no quorum, and then stops the old nodes in its --peers, and after a \
             recovery at their old addresses. For a rehearsal, pass --no-fence."
        })
    }
}

pub(super) fn with_progress(target: &Target, progress: &Progress) -> Target {
    Target { progress: progress.clone(), ..target.clone() }
}

pub(super) fn to_json(new: &NewCluster, target: &Target) -> Value {
    json!({
        "cluster": new.cluster,
        "cluster_id": format_id(new.cluster_id),
        "id": new.id,
        "address": target.address,
        "data_dir": target.data_dir.to_string_lossy(),
    })
}

pub(super) fn print_next_steps(
    program: &Profile,
    new: &NewCluster,
    target: &Target,
    fence: &FenceArgs,
) -> Result<()> {
    let (name, id, address, dir) = (program.name(), new.id, &target.address, target.data_dir.display());
    let (prefix, pin) = (program.prefix().to_uppercase(), format_id(new.cluster_id));
    let flags = format!("--cluster {} --listen {address} --data-dir {dir}", new.cluster);
    let intro = format!("a new cluster is in {dir}. Run this command on no other node. Start this one");
    if fence.no_fence {
        // The shell may have the variables of a live cluster, which these flags override.
        say!("{intro}, with no node of a live cluster in its --peers, and query it:")?;
        say!("  {name} serve {flags} --peers {address} --require-cluster-id {pin}")?;
        say!("  {name} status --endpoints {address} --cluster-id {pin}")?;
        say!(
            "It has an id of its own. Leave the pins of a live cluster as they are. Only the nodes of this new one get:"
        )?;
    } else {
        say!("{intro}, then add nodes with empty directories:")?;
        say!("  {name} serve {flags} --peers {address},HOST:PORT,...")?;
        say!("Empty nodes with the same --peers join by themselves. Or, if you assign the ids:")?;
        say!("  {name} serve --id {id} {flags}")?;
        say!(
            "  {name} member add ID=HOST:PORT --endpoints {address} --wait 60, then {name} member promote ID"
        )?;
        say!(
            "The cluster id has changed, so the pins must change too. Set this on the pinned clients, such as this shell:"
        )?;
        say!("  {prefix}_CLUSTER_ID={pin}")?;
        say!("Set this on every node before its start:")?;
    }
    say!("  {prefix}_REQUIRE_CLUSTER_ID={pin}")
}
