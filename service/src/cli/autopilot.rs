//! The flags of `serve` that enable autopilot.

use std::time::Duration;

use clap::Args;

use super::parse_seconds;
use crate::Autopilot;
use crate::process::outcome::Result;

/// The flags of an [`Autopilot`].
#[derive(Clone, Debug, Args)]
pub struct AutopilotArgs {
    /// Keep this many voters, an odd number of at least 3: promote stable learners, replace dead voters and
    /// remove other dead members. Pass it to all nodes
    #[arg(long, help_heading = "Autopilot", value_name = "VOTERS")]
    autopilot: Option<usize>,
    /// How long a learner must be healthy before it may vote. Default: 10
    #[arg(long, help_heading = "Autopilot", requires = "autopilot", value_name = "SECONDS", value_parser = parse_seconds)]
    autopilot_stable_seconds: Option<Duration>,
    /// How long a member must be unreachable or without its data before it may be removed. Default: 300
    #[arg(long, help_heading = "Autopilot", requires = "autopilot", value_name = "SECONDS", value_parser = parse_seconds)]
    autopilot_dead_seconds: Option<Duration>,
}

impl AutopilotArgs {
    /// The policy of these flags, or `None` without `--autopilot`.
    ///
    /// # Errors
    ///
    /// The number of voters or a time is invalid.
    pub fn autopilot(&self) -> Result<Option<Autopilot>> {
        let Some(voters) = self.autopilot else { return Ok(None) };
        let mut autopilot = Autopilot::new(voters)?;
        if let Some(time) = self.autopilot_stable_seconds {
            autopilot = autopilot.stable_time(time)?;
        }
        if let Some(time) = self.autopilot_dead_seconds {
            autopilot = autopilot.dead_time(time)?;
        }
        Ok(Some(autopilot))
    }
}
