//! The decisions of discovery, as pure functions.
//!
//! This directory's README gives the reasons.
//! The models in `tests/it/discovery` compile this file too, so it imports only its siblings.

use std::collections::{BTreeMap, BTreeSet};

use super::proto::{JoinRequest, Report};

/// The result of probing each expected address.
pub(super) type Probes = BTreeMap<String, Probe>;

#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "a round has few probes, and most have a report")]
pub(super) enum Probe {
    Up(Report),
    /// Nothing accepts connections, for this reason.
    Down(String),
    /// Something accepts connections, but the call fails.
    Silent(String),
    /// A node responds, but has another cluster name, protocol or certificate.
    Rejected(String),
}

/// The membership of a bootstrap that is in progress.
#[derive(Clone, Debug)]
pub(super) struct Bootstrap {
    /// The store id of each member, by address.
    pub(super) stores: BTreeMap<String, String>,
    /// The address of the first voter, which every quorum needs until the bootstrap ends.
    pub(super) founder: String,
    /// Whether the promotion of the other members has begun.
    pub(super) is_joint: bool,
}

/// What a node that is not a settled member does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Bootstrap a cluster with these members.
    Initialize(BTreeMap<u64, String>),
    /// Ask the leader at this address.
    Join(String),
    /// Discard a bootstrap that cannot finish. It holds only if the previous round of probes had the same
    /// result.
    Abandon,
    Wait(String),
    /// Wait for an operator.
    Blocked(String),
}

/// The next step of the node `own`.
pub(super) fn decide(own: &Report, bootstrap: Option<&Bootstrap>, probes: &Probes) -> Step {
    if let Some(Probe::Up(other)) = probes.get(&own.address)
        && other.store_id != own.store_id
    {
        return Step::Blocked(format!(
            "this node advertises {}, but node {} responds there: give each node its own --advertise",
            own.address, other.id
        ));
    }
    // A node need not be able to reach its own address.
    let mut reports: BTreeMap<&str, &Report> = responses(probes).collect();
    reports.insert(&own.address, own);
    if bootstrap.is_some_and(|bootstrap| must_abandon(own, bootstrap, &reports)) {
        Step::Abandon
    } else if reports.values().all(|report| report.is_empty) {
        bootstrap_step(own, &reports, probes)
    } else {
        join_step(own, &reports).unwrap_or_else(|| await_leader(own, &reports, probes))
    }
}

pub(super) fn responses(probes: &Probes) -> impl Iterator<Item = (&str, &Report)> {
    probes.iter().filter_map(|(address, probe)| match probe {
        Probe::Up(report) => Some((address.as_str(), report)),
        Probe::Down(_) | Probe::Silent(_) | Probe::Rejected(_) => None,
    })
}

/// The addresses without a report, each with its reason.
fn missing(own: &Report, probes: &Probes) -> Vec<String> {
    let others = probes.iter().filter(|(address, _)| **address != own.address);
    let describe = |(address, probe): (&String, &Probe)| match probe {
        Probe::Up(_) => None,
        Probe::Down(reason) | Probe::Silent(reason) | Probe::Rejected(reason) => {
            Some(format!("{address} ({reason})"))
        }
    };
    others.filter_map(describe).collect()
}

/// The step of a node that has found only empty nodes.
fn bootstrap_step(own: &Report, reports: &BTreeMap<&str, &Report>, probes: &Probes) -> Step {
    if let Some((address, _)) = reports.iter().find(|(_, report)| report.forbids_bootstrap) {
        return Step::Blocked(format!(
            "no expected address that responds has data, and {address} runs with --no-bootstrap or --require-cluster-id: \
             check the volumes and --peers. For a new cluster, omit those flags"
        ));
    }
    if let Some(problem) = find_misconfiguration(own, reports) {
        return Step::Blocked(format!("cannot bootstrap: {problem}"));
    }
    let missing = missing(own, probes);
    if !missing.is_empty() {
        let text = format!("bootstrap needs every expected address; waiting for {}", missing.join(", "));
        let is_rejected = probes.values().any(|probe| matches!(probe, Probe::Rejected(_)));
        return if is_rejected { Step::Blocked(text) } else { Step::Wait(text) };
    }
    match reports.keys().next() {
        Some(founder) if *founder != own.address => {
            Step::Wait(format!("waiting for {founder} to bootstrap the cluster"))
        }
        _ => Step::Initialize(reports.values().map(|report| (report.id, report.address.clone())).collect()),
    }
}

fn find_misconfiguration(own: &Report, reports: &BTreeMap<&str, &Report>) -> Option<String> {
    let list = own.peers.join(",");
    for (address, report) in reports {
        let advertised = &report.address;
        if address != advertised && own.peers.contains(advertised) {
            return Some(format!("{address} and {advertised} in --peers are the same node: list it once"));
        }
        if address != advertised {
            return Some(format!(
                "the node at {address} advertises {advertised}: spell it the same in --peers and in its --advertise"
            ));
        }
        if report.peers.is_empty() {
            return Some(format!("the node at {address} runs without --peers: give it {list}"));
        }
        if report.peers != own.peers {
            let theirs = report.peers.join(",");
            return Some(format!(
                "the lists of --peers differ: this node has {list}, and {address} has {theirs}"
            ));
        }
        if let Some((other, twin)) = reports
            .iter()
            .find(|(other, twin)| *other != address && twin.id == report.id && **other == twin.address)
        {
            let is_copy = twin.store_id == report.store_id;
            let remedy = if is_copy { "replace the copied directory with an empty one" } else { "omit --id" };
            return Some(format!("{address} and {other} both have the id {}: {remedy}", report.id));
        }
    }
    (!own.peers.contains(&own.address)).then(|| {
        format!("this node's address {} is not in --peers {list}, so it can only join a cluster", own.address)
    })
}

/// Whether `report` comes from a member that knows its leader.
pub(super) fn has_leader(report: &Report) -> bool {
    report.leader.is_some() && !report.is_outsider
}

/// `None` if no cluster that this node may belong to has a leader.
fn join_step(own: &Report, reports: &BTreeMap<&str, &Report>) -> Option<Step> {
    let is_eligible =
        |report: &Report| has_leader(report) && (own.is_outsider || report.cluster_id == own.cluster_id);
    let led = || reports.iter().filter(|(_, report)| is_eligible(report));
    let (first_address, first) = led().next()?;
    if let Some((address, other)) = led().find(|(_, report)| report.cluster_id != first.cluster_id) {
        return Some(Step::Blocked(format!(
            "cannot join: {first_address} is in cluster {}, but {address} is in cluster {}: correct --peers",
            first.cluster_id, other.cluster_id
        )));
    }
    let leader = led().find(|(_, report)| report.is_leader).map(|(address, _)| (*address).to_owned());
    leader.or_else(|| first.leader.clone()).map(Step::Join)
}

fn await_leader(own: &Report, reports: &BTreeMap<&str, &Report>, probes: &Probes) -> Step {
    if let Some((address, other)) = reports.iter().find(|(_, report)| has_leader(report)) {
        return Step::Blocked(format!(
            "this node has data of cluster {}, but {address} is in cluster {}. Keep this node's directory: it may have writes \
             that the other cluster lacks, for example if that one bootstrapped while volumes were missing",
            own.cluster_id, other.cluster_id
        ));
    }
    let addresses = |is_empty| -> Vec<&str> {
        reports
            .iter()
            .filter(|(_, report)| report.is_empty == is_empty)
            .map(|(address, _)| *address)
            .collect()
    };
    let (empty, missing) = (addresses(true), missing(own, probes));
    let mut text = format!("waiting for a leader of the cluster at {}", addresses(false).join(", "));
    if !missing.is_empty() {
        text += &format!("; no response from {}", missing.join(", "));
    }
    // The others are still empty while a founder elects itself.
    let has_founder = reports.values().next().is_some_and(|lowest| lowest.is_bootstrapping);
    if has_founder || 2 * empty.len() < probes.len() {
        return Step::Wait(text);
    }
    Step::Blocked(format!(
        "{text}; no data at {}. Empty nodes cannot vote, and bootstrap no second cluster: if a majority of the voters \
         has lost its data, bring it back, or run `recover` on a node that has data",
        empty.join(", ")
    ))
}

/// Whether `bootstrap` can never finish, and its cluster has acknowledged no write.
fn must_abandon(own: &Report, bootstrap: &Bootstrap, reports: &BTreeMap<&str, &Report>) -> bool {
    // The evidence is gone once the first node has acted on it, so the others follow that node.
    if reports.values().any(|report| report.abandoned.contains(&own.cluster_id)) {
        return true;
    }
    let (mut intact, mut lost) = (Vec::new(), Vec::new());
    for (address, store) in &bootstrap.stores {
        match reports.get(address.as_str()) {
            Some(report) if report.store_id == *store => intact.push(*report),
            Some(_) => lost.push(address),
            None => {}
        }
    }
    // Replacing the lost member instead would admit writes while the founder is the only voter.
    if own.address == bootstrap.founder && !bootstrap.is_joint {
        return !lost.is_empty();
    }
    // An acknowledged write is on a majority, so on one of the intact members unless the lost ones are a
    // majority.
    let members = bootstrap.stores.len();
    let has_lost_quorum = lost.contains(&&bootstrap.founder) || members <= 2 * lost.len();
    let has_witnesses = intact.len() + lost.len() == members && members <= 2 * intact.len();
    has_lost_quorum && has_witnesses && intact.iter().all(|report| report.is_empty || report.is_bootstrapping)
}

/// A membership that is not joint, as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Members {
    pub(super) nodes: BTreeMap<u64, String>,
    pub(super) voters: BTreeSet<u64>,
    pub(super) goal: BTreeSet<u64>,
    pub(super) retiring: BTreeSet<u64>,
    /// The node, and the members that respond to it.
    pub(super) active: BTreeSet<u64>,
    pub(super) witnesses: BTreeSet<u64>,
    pub(super) zones: BTreeMap<u64, String>,
    /// In how many zones an entry must be durable to commit.
    pub(super) commit_zones: usize,
}

impl Members {
    /// The zones of the members that count towards a commit.
    pub(super) fn counted_zones(&self) -> BTreeMap<u64, String> {
        self.zones.clone().into_iter().filter(|(id, _)| !self.witnesses.contains(id)).collect()
    }

    /// Whether commits survive the loss of any one member with the zones `before`, but not with those
    /// `after`.
    pub(super) fn loses_zone_tolerance(
        &self,
        before: &BTreeMap<u64, String>,
        after: &BTreeMap<u64, String>,
    ) -> bool {
        let is_tolerant = |zones: &BTreeMap<u64, String>| {
            let without = |lost| zones.iter().filter(|(id, _)| *id != lost).map(|(_, zone)| zone).collect();
            zones.keys().all(|lost| self.commit_zones <= BTreeSet::len(&without(lost)))
        };
        1 < self.commit_zones && is_tolerant(before) && !is_tolerant(after)
    }
}

/// The leader's reaction to a request to join.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// The membership needs no change.
    Member,
    AddLearner,
    /// The log records these target voters, so any leader completes the change, and none repeats it.
    Set {
        voters: BTreeSet<u64>,
        nodes: BTreeMap<u64, String>,
    },
    Retry(String),
    /// Only an operator can change the outcome.
    Reject(String),
}

/// Admits `joiner`, which is a member or has never been one. With `promote`, a node that replaces no member
/// becomes a voter, if its own list has its address: that is the operator's request for one.
pub(super) fn admit(members: &Members, joiner: &JoinRequest, promote: bool) -> Admission {
    let id = joiner.id;
    let Members { nodes, voters, goal, retiring, active, .. } = members;
    let is_member = nodes.contains_key(&id);
    let address = nodes.get(&id).unwrap_or(&joiner.address);
    let replaced: Vec<u64> = others_at(nodes, id, address).collect();
    let is_replacing = !retiring.contains(&id) && replaced.iter().all(|old| retiring.contains(old));
    if is_member && (replaced.is_empty() || is_replacing) {
        return Admission::Member;
    }
    if let Some(live) = replaced.iter().find(|old| active.contains(old)) {
        return Admission::Retry(format!(
            "node {live} has the address {address} and is running: give each node its own --advertise"
        ));
    }
    // The request may be a late one, of a node that has lost its data since. The leader's handshake checks
    // only new members.
    if is_member && !active.contains(&id) {
        return Admission::Retry(format!("the leader cannot reach node {id} at {address}"));
    }
    let check = |old: &u64| check_zone(members, *old, &joiner.zone, joiner.is_witness).err();
    if let Some(problem) = replaced.iter().find_map(check) {
        return Admission::Reject(problem);
    }
    if replaced.is_empty() && (!promote || joiner.is_unlisted) {
        return Admission::AddLearner;
    }
    // The leader promotes all of a goal at once, and a change by an operator cancels it. So new voters join
    // one at a time.
    if let Some(next) = goal.difference(voters).next().filter(|_| replaced.is_empty()) {
        return Admission::Retry(format!(
            "node {next} must catch up first; remove it if it is gone for good"
        ));
    }
    let mut voters = if goal.is_empty() { voters } else { goal }.clone();
    if replaced.is_empty() || replaced.iter().any(|old| voters.contains(old)) {
        voters.insert(id);
    }
    voters.retain(|voter| !replaced.contains(voter));
    let mut nodes = nodes.clone();
    nodes.retain(|member, _| !retiring.contains(member) && !replaced.contains(member));
    nodes.insert(id, address.to_owned());
    Admission::Set { voters, nodes }
}

/// Fails if commits could survive the loss of any one member, but no longer once member `id`, or its
/// replacement, is in `zone` or `is_witness`. A full replica with an empty `zone` passes: it is not ready
/// until an operator has assigned one.
pub(super) fn check_zone(members: &Members, id: u64, zone: &str, is_witness: bool) -> Result<(), String> {
    let required = members.commit_zones;
    let before = members.counted_zones();
    let mut after = before.clone();
    let Some(old) = (if is_witness { after.remove(&id) } else { after.insert(id, zone.to_owned()) }) else {
        return Ok(());
    };
    if !members.loses_zone_tolerance(&before, &after) {
        return Ok(());
    }
    let (change, flag) =
        if is_witness { ("As a witness".into(), "--witness") } else { (format!("In zone {zone}"), "--zone") };
    Err(format!(
        "node {id} is in zone {old}. {change}, the loss of one node would leave fewer than the {required} zones that a commit \
         requires: correct {flag}, or confirm the change with `zones unset {id}`"
    ))
}

/// The members other than `id` that have the peer port of `address`.
pub(super) fn others_at(nodes: &BTreeMap<u64, String>, id: u64, address: &str) -> impl Iterator<Item = u64> {
    let is_at = move |known: &str| known.split('/').next() == address.split('/').next();
    nodes.iter().filter(move |(other, known)| **other != id && is_at(known)).map(|(other, _)| *other)
}
