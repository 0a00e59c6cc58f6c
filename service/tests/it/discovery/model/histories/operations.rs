//! The runbook's operations, and an operator's mistakes with them.

use super::super::pinned;
use super::super::proto::Report;
use super::super::rules::{self, Step};
use super::oracle::Limit;
use super::process::Files;
use super::world::{Cluster, List, MACHINES, Node, Pins, World, addresses};

/// An error is a violation of a property.
pub(super) type Outcome = Result<(), String>;

/// The target of a restore, which only names the old cluster.
const NO_ADDRESS: char = '-';

impl World {
    /// Runs `count` operations, or until a rehearsal has fenced its source.
    pub(super) fn run(&mut self, count: usize) -> Outcome {
        for _ in 0..count {
            let outcome = self.operate();
            if self.limits.contains(&Limit::FencingRehearsal) {
                break;
            }
            outcome?;
        }
        Ok(())
    }

    /// Draws an operation, and checks that all clusters serve after it.
    fn operate(&mut self) -> Outcome {
        let wanted = Vec::from_iter((0..self.clusters.len()).filter(|id| self.clusters[*id].is_wanted));
        let Some(cluster) = self.rng.choice(wanted.clone()) else { return self.bootstrap(3) };
        let has_stray = self.nodes.values().any(|node| node.mistaken_for == Some(cluster));
        match self.rng.u32(0..34) {
            0..3 => self.lose_power(),
            3..6 => self.restart_some(cluster),
            6..8 => self.add_used_machine(cluster),
            _ if has_stray => self.remove_strays(cluster),
            8..16 => self.spare().map_or(Ok(()), |at| self.join(cluster, at)),
            16..22 => self.shrink(cluster),
            22 => self.move_member(cluster),
            23 => self.back_up(cluster),
            24 => self.correct_list(cluster),
            25 => self.restore_member(cluster),
            26 => self.replace_cluster(cluster),
            27 => self.rehearse(cluster),
            28 | 29 if wanted.len() < 3 => self.clone_cluster(cluster),
            30 if wanted.len() < 3 => self.bootstrap(1),
            32 | 33 => self.lend_member(cluster),
            _ if 1 < wanted.len() => self.shut_down(cluster),
            _ => Ok(()),
        }?;
        self.check_availability()
    }

    /// Starts or restarts a node, and runs all processes until none changes.
    pub(super) fn start(&mut self, at: char, list: List) -> Outcome {
        self.log.push(format!(
            "  start {at} of {} with {}",
            self.nodes[&at].cluster,
            String::from_iter(&list)
        ));
        let node = self.node(at);
        node.limit = node.limit.filter(|_| node.list == list);
        (node.list, node.process, node.is_enabled) = (list, None, true);
        if self.pins == Pins::None {
            self.note_limit_of_start(at);
        }
        self.spawn(at);
        self.check_started(at)?;
        self.settle()
    }

    fn settle(&mut self) -> Outcome {
        if self.pins == Pins::None {
            self.note_limits_of_lists();
        }
        for _ in 0..10 {
            let mut has_changed = false;
            for at in self.shuffled(self.machines(|node| node.process.is_some())) {
                has_changed |= self.watch(at) | self.fence(at);
                self.check_clients()?;
            }
            if !has_changed {
                return Ok(());
            }
        }
        Err("the guards keep changing their decisions".into())
    }

    fn bootstrap(&mut self, count: usize) -> Outcome {
        let machines = Vec::from_iter(self.shuffled(self.spares()).into_iter().take(count));
        let Some((first, others)) = machines.split_first() else { return Ok(()) };
        self.log.push("bootstrap".into());
        self.nodes.retain(|at, _| !machines.contains(at));
        let cluster = self.create(*first, None, Files::default());
        self.start_cluster(*first, machines.iter().copied().collect())?;
        others.iter().try_for_each(|at| self.join(cluster, *at))?;
        self.back_up(cluster)?;
        self.check_availability()
    }

    /// Starts an empty node. If it is not pinned and its list leads to two clusters, the operator corrects
    /// the list.
    fn join(&mut self, cluster: usize, at: char) -> Outcome {
        self.log.push(format!("add {at} to {cluster}"));
        self.nodes.remove(&at);
        let mut list = &self.clusters[cluster].list | &[at].into();
        self.clusters[cluster].list = list.clone();
        let empty = Report { address: at.into(), is_empty: true, is_outsider: true, ..Report::default() };
        let probes = self.probe(addresses(&list));
        if self.pins == Pins::All {
            let step = pinned::decide(&empty, &cluster.to_string(), None, &probes);
            if step != Step::Join(self.leader(cluster).ok_or("no leader")?.into()) {
                return Err(format!("the empty {at} does not join {cluster}: {step:?}"));
            }
        } else if !matches!(rules::decide(&empty, None, &probes), Step::Join(_)) {
            list = &self.voters(cluster) | &[at].into();
        }
        let Files { targets, source, .. } =
            self.nodes[&self.leader(cluster).ok_or("no leader")?].files.clone();
        let passed = Some([vec![at.into()], addresses(&list)].concat());
        self.add_voter(cluster, at, Files { targets, source, passed, ..Files::default() });
        self.node(at).last_list = list.clone();
        self.start(at, list)
    }

    fn shrink(&mut self, cluster: usize) -> Outcome {
        if let [at, _, ..] = self.shuffled(self.voters(cluster))[..] {
            self.log.push(format!("remove {at} from {cluster}"));
            self.clusters[cluster].voters.retain(|_, member| *member != at);
            self.nodes.remove(&at);
        }
        self.settle()
    }

    fn move_member(&mut self, cluster: usize) -> Outcome {
        let (from, Some(to)) = (self.member(cluster), self.spare()) else { return Ok(()) };
        self.log.push(format!("move {from} of {cluster} to {to}"));
        let node = self.nodes.remove(&from).unwrap();
        self.clusters[cluster].voters.insert(node.id, to);
        self.clusters[cluster].list.insert(to);
        self.nodes.insert(to, node);
        self.start(to, self.clusters[cluster].list.clone())
    }

    fn back_up(&mut self, cluster: usize) -> Outcome {
        self.log.push(format!("back up {cluster}"));
        self.clusters[cluster].backup = self.voters(cluster);
        Ok(())
    }

    fn correct_list(&mut self, cluster: usize) -> Outcome {
        self.clusters[cluster].list = self.voters(cluster);
        self.restart_some(cluster)
    }

    fn restart_some(&mut self, cluster: usize) -> Outcome {
        self.log.push(format!("restart nodes of {cluster}"));
        let members = self.shuffled(self.running(cluster));
        members[self.rng.usize(..members.len())..].iter().try_for_each(|at| self.boot(*at))
    }

    /// Lost machines return too. A node that exits is started once more when all others are up.
    fn lose_power(&mut self) -> Outcome {
        self.log.push("power failure".into());
        self.nodes.values_mut().for_each(|node| node.process = None);
        self.shuffled(self.machines(|node| node.is_enabled)).into_iter().try_for_each(|at| self.boot(at))?;
        let exited = self.shuffled(self.machines(|node| node.is_enabled && node.process.is_none()));
        exited.into_iter().try_for_each(|at| self.start(at, self.nodes[&at].list.clone()))
    }

    /// A member may or may not have been given the present list.
    fn boot(&mut self, at: char) -> Outcome {
        let node = &self.nodes[&at];
        let cluster = &self.clusters[node.cluster];
        let list = if cluster.is_wanted && 0 < self.rng.u8(..4) { &cluster.list } else { &node.list };
        self.start(at, list.clone())
    }

    /// All machines fail, and the operator restores or recovers the cluster on one of them, or on a spare
    /// one.
    fn replace_cluster(&mut self, old: usize) -> Outcome {
        let at = self.shuffled(&self.spares() | &self.voters(old))[0];
        self.log.push(format!("lose {old}"));
        self.running(old).into_iter().for_each(|at| self.node(at).process = None);
        self.clusters[old].is_wanted = false;
        let fences = 0 < self.rng.u8(..4);
        let new = self.restore(old, at, fences);
        let old_list = &self.voters(old) | &[at].into();
        let list = if self.rng.bool() { old_list.clone() } else { [at].into() };
        self.start_cluster(at, list)?;
        if self.rng.u8(..4) == 0 {
            self.clusters[new].list = old_list;
        }
        Ok(())
    }

    fn clone_cluster(&mut self, source: usize) -> Outcome {
        let Some(at) = self.spare() else { return Ok(()) };
        self.restore(source, at, false);
        self.start_cluster(at, [at].into())
    }

    /// Leaves a used directory. The operator may also have forgotten `--no-fence`, and may list empty
    /// machines.
    fn rehearse(&mut self, source: usize) -> Outcome {
        let (Some(at), fences) = (self.spare(), self.rng.bool()) else { return Ok(()) };
        let cluster = self.restore(source, at, fences);
        let list = if self.rng.bool() { &self.spares() - &self.machines(|_| true) } else { List::new() };
        self.start_cluster(at, &list | &[at].into())?;
        if !fences {
            self.check_availability()?;
        }
        self.shut_down(cluster)
    }

    pub(super) fn shut_down(&mut self, cluster: usize) -> Outcome {
        self.log.push(format!("shut down {cluster}"));
        self.clusters[cluster].is_wanted = false;
        for node in self.nodes.values_mut().filter(|node| node.cluster == cluster) {
            (node.process, node.is_enabled) = (None, false);
        }
        self.settle()
    }

    /// A mistake: the operator restores a damaged member instead of replacing it.
    fn restore_member(&mut self, cluster: usize) -> Outcome {
        let ([at, _, _, ..], fences) = (&self.shuffled(self.voters(cluster))[..], self.rng.bool()) else {
            return Ok(());
        };
        self.log.push(format!("mistake: repair {at} of {cluster}"));
        let list = self.rng.choice([List::new(), [*at].into(), self.nodes[at].list.clone()]).unwrap();
        self.restore(cluster, *at, fences);
        self.node(*at).mistaken_for = Some(cluster);
        self.node(*at).has_own_pin = self.rng.bool();
        self.start(*at, list)
    }

    /// A mistake: the operator adds a machine without emptying its directory.
    fn add_used_machine(&mut self, cluster: usize) -> Outcome {
        let Some(at) = self.rng.choice(self.machines(|node| !node.is_enabled)) else { return Ok(()) };
        self.log.push(format!("mistake: add the used {at} to {cluster}"));
        self.clusters[cluster].list.insert(at);
        self.node(at).mistaken_for = Some(cluster);
        self.start(at, self.clusters[cluster].list.clone())
    }

    /// A mistake: the operator gives a running voter of another cluster this one's list, and later its own
    /// cluster's.
    fn lend_member(&mut self, cluster: usize) -> Outcome {
        let is_spare_voter = |node: &Node| {
            let own = &self.clusters[node.cluster];
            node.cluster != cluster && own.is_wanted && 2 < own.voters.len()
        };
        let Some(at) = self.rng.choice(self.machines(is_spare_voter)) else { return Ok(()) };
        let (before, list) = (self.nodes[&at].list.clone(), &self.clusters[cluster].list | &[at].into());
        if list == before {
            return Ok(());
        }
        self.log.push(format!("mistake: give the voter {at} to {cluster}"));
        self.node(at).mistaken_for = Some(cluster);
        self.start(at, list)?;
        self.node(at).mistaken_for = None;
        self.start(at, self.clusters[self.nodes[&at].cluster].list.clone())
    }

    fn remove_strays(&mut self, cluster: usize) -> Outcome {
        let strays = self.machines(|node| node.mistaken_for == Some(cluster));
        self.nodes.retain(|at, _| !strays.contains(at));
        self.clusters[cluster].voters.retain(|_, at| !strays.contains(at));
        strays.into_iter().try_for_each(|at| self.join(cluster, at))
    }

    /// Runs `restore` on the latest backup, or `recover` on a member's directory.
    fn restore(&mut self, old: usize, at: char, fences: bool) -> usize {
        let is_recovery = self.rng.bool();
        let command = if is_recovery { "recover" } else { "restore" };
        self.log.push(format!("{command} {old} at {at}{}", if fences { "" } else { " --no-fence" }));
        let former_members = if is_recovery { self.voters(old) } else { self.clusters[old].backup.clone() };
        let mut files = Files { former_members, ..Files::default() };
        if fences && is_recovery {
            let survivor = self.member(old);
            files.targets.clone_from(&self.nodes[&survivor].files.targets);
            files.targets.extend(files.former_members.iter().map(|at| (old, *at)));
        } else if fences {
            files.targets.insert((old, NO_ADDRESS));
        } else {
            files.source = Some(old);
        }
        self.create(at, Some(old), files)
    }

    fn create(&mut self, at: char, origin: Option<usize>, files: Files) -> usize {
        self.clusters.push(Cluster { origin, backup: [at].into(), ..Cluster::default() });
        self.add_voter(self.clusters.len() - 1, at, files);
        self.clusters.len() - 1
    }

    fn start_cluster(&mut self, at: char, list: List) -> Outcome {
        let cluster = &mut self.clusters[self.nodes[&at].cluster];
        (cluster.is_wanted, cluster.list) = (true, list.clone());
        self.start(at, list.clone())?;
        // A lost cluster has returned, and has a member at this address. The operator stops it, and restores
        // again.
        let has_returned = |id: &usize| {
            !self.clusters[*id].is_wanted && self.leader(*id).is_some() && self.voters(*id).contains(&at)
        };
        let returned = Vec::from_iter((0..self.clusters.len()).filter(has_returned));
        if self.nodes[&at].process.is_some() || returned.is_empty() {
            return Ok(());
        }
        returned.into_iter().try_for_each(|old| self.shut_down(old))?;
        self.node(at).files.refused.clear();
        self.start(at, list)
    }

    fn add_voter(&mut self, cluster: usize, at: char, files: Files) {
        let id = self.rng.u64(..);
        self.clusters[cluster].voters.insert(id, at);
        self.nodes.insert(at, Node { id, cluster, files, ..Node::default() });
    }

    /// The machines that the operator may empty and reuse.
    fn spares(&self) -> List {
        let used = self.machines(|node| self.clusters[node.cluster].is_wanted || node.mistaken_for.is_some());
        MACHINES.chars().filter(|at| !used.contains(at)).collect()
    }

    fn spare(&mut self) -> Option<char> {
        self.rng.choice(self.spares())
    }

    fn member(&mut self, cluster: usize) -> char {
        self.rng.choice(self.voters(cluster)).unwrap()
    }

    fn shuffled(&mut self, machines: List) -> Vec<char> {
        let mut machines = Vec::from_iter(machines);
        self.rng.shuffle(&mut machines);
        machines
    }
}
