//! Clients whose endpoints follow the readiness of the nodes.

use std::sync::{Arc, Weak};
use std::time::Duration;

use openconsensus_service::ClientOptions;
use openconsensus_tests::linearizability::{Model, Outcome};
use tokio::sync::watch;

use crate::cluster::{LeaseModel, Leases, Program};
use crate::load::{Client, Reads};

/// The addresses that clients are given.
#[derive(Debug, Default)]
pub(super) struct Endpoints {
    current: watch::Sender<Arc<Vec<String>>>,
    outdated: Vec<Weak<Vec<String>>>,
}

/// Starts afresh when the endpoints change, as a new process would. It then accepts any cluster that it finds
/// there.
pub(super) struct Balanced {
    endpoints: watch::Receiver<Arc<Vec<String>>>,
    options: ClientOptions,
    /// With the list that it was made from.
    client: Option<(<Leases as Program>::Client, Arc<Vec<String>>)>,
}

impl Endpoints {
    pub(super) fn list(&self) -> Vec<String> {
        self.current.borrow().to_vec()
    }

    /// Ignores an empty list.
    pub(super) fn publish(&mut self, list: Vec<String>) {
        if !list.is_empty() && list != self.list() {
            self.outdated.push(Arc::downgrade(&self.current.send_replace(list.into())));
        }
    }

    /// Whether no client uses an earlier list.
    pub(super) fn is_adopted(&self) -> bool {
        self.outdated.iter().all(|list| list.strong_count() == 0)
    }

    pub(super) fn client(&self, options: &ClientOptions, read_timeout: Duration) -> Balanced {
        let options = ClientOptions { timeout: read_timeout, ..options.clone() };
        Balanced { endpoints: self.current.subscribe(), options, client: None }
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
        let (client, _) = self.client.get_or_insert_with(|| {
            let list = self.endpoints.borrow_and_update().clone();
            let mut shuffled = list.to_vec();
            rng.shuffle(&mut shuffled);
            (Leases::client(shuffled, self.options.clone(), Reads::Linearizable), list)
        });
        client.execute(request, rng).await
    }
}
