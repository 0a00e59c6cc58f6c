//! Heals the injected faults.

use std::time::Duration;

use openconsensus::{AsyncRuntime, MaybeSend, MaybeSync, TypeConfig};

use super::group::RECOVERY_MAX;
use super::hosts::SimHosts;
use super::program::Process;

impl<C: TypeConfig<NodeId = u64>, S: Clone + MaybeSend + MaybeSync + 'static> SimHosts<C, S> {
    /// Heals all links and disks, and resumes or restarts every host and failed node. Members that have lost
    /// their disks may still await replacement when this returns.
    pub async fn repair(&self) {
        self.world().note(format_args!("everything is repaired"));
        self.network().heal();
        self.network().calm();
        self.network().set_faults(self.shared.options.link_faults.clone());
        for id in self.hosts() {
            self.repair_disks(id);
            if self.running_host(id).is_some() {
                self.resume(id);
            }
        }
        self.restart_failed().await;
        for id in self.hosts() {
            if self.running_host(id).is_none() {
                self.until(RECOVERY_MAX, "a start to end", || {
                    (!self.is_starting_or_stopping(id)).then_some(())
                })
                .await;
            }
            if self.running_host(id).is_none() {
                self.start(id).await;
            }
            if let Some(Process::Host(host)) = self.running_host(id).map(|running| running.process) {
                let all_run = || (!self.reopen(id, &host)).then_some(());
                self.until(RECOVERY_MAX, "all nodes to run", all_run).await;
            }
        }
    }

    pub(super) fn repair_disks(&self, id: u64) {
        let options = &self.shared.options;
        let (log, machine) = (self.log_faults(id), self.machine_faults(id));
        log.set_latency(options.log_latency.clone());
        machine.set_latency(options.machine_latency.clone());
        machine.slow_down_entries(Duration::ZERO);
        machine.slow_down_installs(Duration::ZERO);
        for faults in [log, machine] {
            faults.free();
            faults.release();
        }
    }

    /// Restarts the nodes that stopped because a store failed.
    pub(super) async fn restart_failed(&self) {
        for id in self.hosts_running() {
            match self.running_host(id).map(|running| running.process) {
                Some(Process::Node(raft)) if raft.metrics().latest().fatal.is_some() => {
                    self.repair_disks(id);
                    self.resume(id);
                    self.stop(id).await;
                    self.world().spawn(self.clone().start_detached(id));
                }
                Some(Process::Host(host)) => {
                    self.reopen(id, &host);
                }
                Some(Process::Node(_)) | None => {}
            }
        }
    }

    /// Starts a host from a background task. The host may be killed meanwhile, and its stores may fail.
    pub(super) async fn start_detached(self, id: u64) {
        if self.running_host(id).is_some() || self.is_starting_or_stopping(id) {
            return;
        }
        self.repair_disks(id);
        // `try_start` records unexpected errors. After an injected one, a later fault or the repair starts
        // the host again.
        let _ = self.try_start(id).await;
    }
}
