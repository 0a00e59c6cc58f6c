//! Keeps `restore` and `recover` from taking another cluster's data for the pinned one's.

use std::path::Path;

use clap::Args;
use openconsensus::ClusterId;
use openconsensus_network_grpc::cluster::{format_id, parse_id};

use super::values::trimmed;
use crate::Profile;
use crate::process::outcome::{Failure, Result};

/// The variables that pin nodes and clients, without the program's prefix. The first that is set counts.
const PINS: [&str; 2] = ["REQUIRE_CLUSTER_ID", "CLUSTER_ID"];

#[derive(Clone, Debug, Args)]
pub(super) struct SourceArgs {
    /// Accept only data of the cluster with this id. Default: the pin, if the variable of
    /// --require-cluster-id or of --cluster-id is set
    #[arg(long, value_name = "ID", value_parser = trimmed(parse_id))]
    from_cluster: Option<ClusterId>,
}

impl SourceArgs {
    /// Fails if `source`, which has data of the cluster `found`, is not what the flag or the pin names.
    pub(super) fn check(&self, program: &Profile, source: &Path, found: ClusterId) -> Result<()> {
        let Some((origin, expected)) = self.expected(program)? else { return Ok(()) };
        let (source, expected, id) = (source.display(), format_id(expected), format_id(found));
        if id == expected {
            return Ok(());
        }
        Err(Failure::refused(if found.is_none() {
            format!(
                "{source} records no cluster id, but {origin} is {expected}, so nothing was changed. If it is the right \
                 data, repeat the command without {origin}"
            )
        } else {
            format!(
                "{source} is from cluster {id}, but {origin} is {expected}, so nothing was changed. If it is the right \
                 data, such as that from before an earlier restore or recovery, pass --from-cluster {id}"
            )
        }))
    }

    /// The flag or variable that names the source, and its value.
    fn expected(&self, program: &Profile) -> Result<Option<(String, ClusterId)>> {
        if let Some(id) = self.from_cluster {
            return Ok(Some(("--from-cluster".into(), id)));
        }
        let mut variables = PINS.iter().map(|pin| format!("{}_{pin}", program.prefix().to_uppercase()));
        let Some((value, name)) = variables.find_map(|name| Some((std::env::var_os(&name)?, name))) else {
            return Ok(None);
        };
        match parse_id(value.to_string_lossy().trim()) {
            Ok(id) => Ok(Some((name, id))),
            Err(error) => Err(Failure::usage(format!("{name}: {error}"))),
        }
    }
}
