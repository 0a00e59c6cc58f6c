//! Finds the directory's leader.

use std::collections::BTreeMap;

use openconsensus::AsyncRuntime;

use super::{Client, Error, lock};
use crate::control::{Outcome, Overview, Query};
use crate::protocol::{Failure, Reply, Request, Transport};

const QUORUM_HINT: &str = "; check that a quorum of its hosts is up";

impl<R: AsyncRuntime, T: Transport> Client<R, T> {
    /// Sends a request to the directory's leader.
    ///
    /// # Errors
    ///
    /// The request timed out, or the client's hosts belong to different deployments.
    pub async fn ask_directory(&self, request: impl Fn() -> Request) -> Result<Reply, Error> {
        self.with_directory(|host| {
            let request = request();
            async move { self.transport().ask(&host, request).await }
        })
        .await
    }

    /// The regions and hosts of the deployment, with their health.
    ///
    /// # Errors
    ///
    /// As for [`ask_directory`](Self::ask_directory).
    pub async fn overview(&self) -> Result<Overview, Error> {
        let link = self.transport();
        self.with_directory(|host| async move {
            match link.flatten(&host, link.control(&host, Query::Diagnosis).await)? {
                Outcome::Diagnosis(overview, faulty, faults) => Ok(Overview { faulty, faults, ..*overview }),
                _ => Err(Failure::Unknown),
            }
        })
        .await
    }

    /// The hosts that this client tries when it needs the directory.
    pub(crate) fn directory_hosts(&self) -> Vec<String> {
        lock(&self.inner.directory).clone()
    }

    /// Calls `attempt` with one address after another, following redirects, until it succeeds.
    pub(crate) async fn with_directory<V, F: Future<Output = Result<V, Failure>>>(
        &self,
        attempt: impl Fn(String) -> F,
    ) -> Result<V, Error> {
        let mut attempts = self.attempts();
        let mut causes = BTreeMap::new();
        loop {
            let hosts = self.directory_hosts();
            self.transport().discover(&self.inner.runtime, &hosts).await?;
            for host in hosts {
                let result = attempt(host.clone()).await;
                let mut hosts = lock(&self.inner.directory);
                hosts.retain(|other| *other != host);
                let failure = match result {
                    Ok(value) => {
                        hosts.insert(0, host);
                        return Ok(value);
                    }
                    Err(Failure::Invalid(invalid)) => {
                        hosts.insert(0, host);
                        return Err(Error::Invalid(invalid));
                    }
                    Err(failure) => failure,
                };
                causes.insert(host.clone(), (self.transport().describe(&host, &failure), failure.clone()));
                // Its redirect may be stale, so all other hosts come before it is asked again.
                hosts.push(host);
                if let Failure::NotLeader(Some(leader)) = failure {
                    hosts.retain(|other| *other != leader);
                    hosts.insert(0, leader);
                    break;
                }
                if attempts.has_expired(self.inner.runtime.now()) {
                    break;
                }
            }
            if !self.back_off(&mut attempts).await {
                return Err(explain(&causes.into_values().collect::<Vec<_>>()));
            }
        }
    }
}

/// Joins the latest failure of each host. It suspects the quorum only if no host gave another reason.
fn explain(causes: &[(String, Failure)]) -> Error {
    let saw_follower = causes.iter().any(|(_, failure)| matches!(failure, Failure::NotLeader(_)));
    let has_reason = causes.iter().any(|(_, failure)| matches!(failure, Failure::Unavailable(_)));
    let hint = if saw_follower && !has_reason { QUORUM_HINT } else { "" };
    let causes = causes.iter().map(|(text, _)| text.as_str()).collect::<Vec<_>>().join("; ");
    Error::Unavailable(format!("the request to the directory failed: {causes}{hint}"))
}

impl Error {
    /// The message of a failed request to the directory, for a caller that knows the `cause`.
    pub(crate) fn caused_by(&self, cause: &str) -> String {
        format!("{cause}; {}", self.to_string().replace(QUORUM_HINT, ""))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorum_hint_appears_only_without_another_cause() {
        let follower = ("a: no leader".to_owned(), Failure::NotLeader(None));
        let leader = ("b: check --advertise".to_owned(), Failure::Unavailable("check --advertise".into()));
        let leaderless = explain(std::slice::from_ref(&follower));
        assert!(leaderless.to_string().contains("quorum"), "{leaderless}");
        for message in [leaderless.caused_by("check --advertise"), explain(&[follower, leader]).to_string()] {
            assert!(message.contains("check --advertise") && !message.contains("quorum"), "{message}");
        }
    }
}
