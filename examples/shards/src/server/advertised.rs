//! Checks that a host responds at the address that it advertises.

use std::time::Duration;

use openconsensus::AsyncRuntime;

use super::{Inner, Server, lock};
use crate::control::{Outcome, Query, Sender};
use crate::protocol::{Failure, Transport};
use crate::replicas::Logs;

const PROBE_INTERVAL: Duration = Duration::from_secs(1);

impl<R: AsyncRuntime, L: Logs, T: Transport> Server<R, L, T> {
    /// Clients depend on the directory's addresses, so it lists a new one only after the host has responded
    /// there.
    pub(super) async fn check_address(&self, Sender { host, address, .. }: &Sender) -> Result<(), Failure> {
        if self.inner.coordinator.address(*host).as_ref() == Some(address) {
            return Ok(());
        }
        self.responds_at(*host, address).await.map_err(|cause| {
            Failure::Unavailable(format!(
                "the directory cannot reach host {host} at {address}, check --advertise: {cause}"
            ))
        })
    }

    /// Probes this host's own address until the directory accepts a report. The first host of a deployment
    /// sends its reports there, so no directory can tell it that the address is wrong.
    pub(super) async fn probe_own_address(self) {
        let Inner { control, host, info, runtime, .. } = &*self.inner;
        while !host.has_stopped() && lock(&control.contact).reported.is_none() {
            let cause = self.responds_at(self.id(), &info.address).await.err();
            lock(&control.contact).address_error = cause.map(|cause| {
                format!(
                    "host {} cannot reach itself at {}, check --advertise: {cause}",
                    self.id(),
                    info.address
                )
            });
            runtime.sleep_until(runtime.now() + PROBE_INTERVAL).await;
        }
        lock(&control.contact).address_error = None;
    }

    /// Fails if the directory is empty because this host cannot report to it.
    pub(super) fn check_registered(&self) -> Result<(), Failure> {
        let error = lock(&self.inner.control.contact).address_error.clone();
        error
            .filter(|_| !self.inner.coordinator.has_hosts())
            .map_or(Ok(()), |error| Err(Failure::Unavailable(error)))
    }

    async fn responds_at(&self, host: u64, address: &str) -> Result<(), String> {
        match self.inner.client.transport().control(address, Query::Hello(None)).await {
            Ok(Ok(Outcome::Hello { host: found, .. })) if found == host => Ok(()),
            Ok(Ok(Outcome::Hello { host: found, .. })) => Err(format!("host {found} responds there")),
            Ok(_) => Err("unexpected response".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }
}
