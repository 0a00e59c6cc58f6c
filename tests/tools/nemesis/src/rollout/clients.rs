//! A client whose endpoints follow the readiness of the nodes.

use std::time::Duration;

use openconsensus_service::ClientOptions;
use openconsensus_tests::linearizability::{Model, Outcome};
use tokio::sync::watch;

use crate::cluster::{LeaseModel, Leases, Program};
use crate::load::{Client, Reads};

/// Starts afresh when the endpoints change, as a new process would. It then accepts any cluster that it finds there.
pub(super) struct Balanced {
    endpoints: watch::Receiver<Vec<String>>,
    options: ClientOptions,
    client: Option<<Leases as Program>::Client>,
}

impl Balanced {
    pub(super) fn new(
        endpoints: &watch::Sender<Vec<String>>,
        options: &ClientOptions,
        read_timeout: Duration,
    ) -> Self {
        let options = ClientOptions { timeout: read_timeout, ..options.clone() };
        Self { endpoints: endpoints.subscribe(), options, client: None }
    }
}

impl Client<LeaseModel> for Balanced {
    async fn execute(
        &mut self,
        request: &<LeaseModel as Model>::Request,
        rng: &mut fastrand::Rng,
    ) -> Outcome<<LeaseModel as Model>::Response> {
        if self.endpoints.has_changed().unwrap_or(false) {
            self.client = None;
        }
        let client = self.client.get_or_insert_with(|| {
            let mut endpoints = self.endpoints.borrow_and_update().clone();
            rng.shuffle(&mut endpoints);
            Leases::client(endpoints, self.options.clone(), Reads::Linearizable)
        });
        client.execute(request, rng).await
    }
}
