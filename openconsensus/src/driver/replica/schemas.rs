//! Queries the schemas of other nodes, and decides the writes and membership changes that the leader holds
//! for them.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::{Duration, Instant};

use anyerror::AnyError;
use futures::future::join_all;
use futures::{FutureExt, select_biased};

use crate::driver::round::Round;
use crate::driver::shared::event::{Event, SchemaQuery, SchemaReport, Schemas};
use crate::driver::shared::task::supervised;
use crate::engine::Verdict;
use crate::engine::schema_rules as rules;
use crate::error::{ChangeMembershipError, JoinError};
use crate::network::NetworkError;
use crate::runtime::BoxFuture;
use crate::sync::clock::reached;
use crate::types::{Schema, TypeConfig, inserted};

use super::Replica;

impl<C: TypeConfig> Replica<C> {
    pub(super) fn query_schemas(&self, round: &Round<C>, SchemaQuery { candidates, reply }: SchemaQuery<C>) {
        let membership = self.engine.membership();
        let nodes = match candidates {
            // A wrong address given for an existing member must not redirect the connection to it.
            Some(nodes) => inserted(nodes.into_iter().filter(|(id, _)| !membership.is_member(*id))),
            None => membership.nodes().clone(),
        };
        let schemas = self.schemas_of(round, &nodes);
        round.environment.spawn(Box::pin(supervised(self.shared.clone(), async move {
            // The caller may have been cancelled.
            let _ = reply.send(schemas.await);
            Ok(())
        })));
    }

    /// Starts the checks that the engine has requested.
    #[inline]
    pub(super) fn start_schema_checks(&mut self, round: &Round<C>) {
        if C::SCHEMA.newest() == 1 {
            return;
        }
        self.engine.on_version_applied(round.now, self.shared.admission.version_in_use());
        if let Some(check) = self.engine.take_newcomer_check() {
            self.check_newcomers(round, check.id, &check.nodes);
        }
        if let Some(check) = self.engine.take_member_check() {
            let members = self.schemas_of(round, self.engine.membership().nodes());
            self.report(
                round,
                Box::pin(members.map(move |members| SchemaReport::Members { check, members })),
            );
        }
    }

    fn check_newcomers(&mut self, round: &Round<C>, check: u64, nodes: &BTreeMap<C::NodeId, C::Node>) {
        // The network rejects a peer below the oldest version.
        if self.version_in_use() <= C::SCHEMA.oldest() && self.engine.is_ready() && self.records_version() {
            return self.engine.on_newcomers_checked(round.now, check, Ok(()));
        }
        let newcomers = self.schemas_of(round, nodes);
        let members =
            (!self.records_version()).then(|| self.schemas_of(round, self.engine.membership().nodes()));
        let report = async move {
            let newcomers = newcomers.await;
            // Wait for the members only if the verdict depends on them, so that a dead member does not delay
            // its replacement.
            let members = match members {
                Some(members) if rules::first_without(C::SCHEMA.newest(), &newcomers).is_some() => {
                    members.await
                }
                Some(_) | None => BTreeMap::new(),
            };
            SchemaReport::Newcomers { check, newcomers, members }
        };
        self.report(round, Box::pin(report));
    }

    pub(super) fn on_schema_report(&mut self, now: Instant, report: SchemaReport<C>) {
        match report {
            SchemaReport::Members { check, members } => {
                let is_ready = self.engine.is_ready();
                self.engine.on_version_applied(now, self.shared.admission.version_in_use());
                self.engine.on_members_checked(now, check, &|version| {
                    write_verdict::<C>(version, &members, is_ready)
                });
            }
            SchemaReport::Newcomers { check, newcomers, members } => {
                let verdict = self.join_verdict(newcomers, &members);
                self.engine.on_newcomers_checked(now, check, verdict);
            }
        }
    }

    fn join_verdict(
        &self,
        mut newcomers: Schemas<C>,
        members: &Schemas<C>,
    ) -> Result<(), ChangeMembershipError<C>> {
        let in_use = self.version_in_use();
        if in_use <= C::SCHEMA.oldest() {
            newcomers.retain(|_, schema| !schema.as_ref().is_err_and(rules::is_not_exchanged));
        }
        rules::check_newcomers(in_use, &newcomers).map_err(ChangeMembershipError::Join)?;
        // Until the leader is ready, an unapplied entry of an earlier term may have any version.
        if !self.engine.is_ready() && rules::first_without(C::SCHEMA.newest(), &newcomers).is_some() {
            return Err(ChangeMembershipError::NotReady);
        }
        // A version that any member lacks cannot be in use.
        let possible = members.values().flatten().map(Schema::newest).fold(C::SCHEMA.newest(), u32::min);
        match rules::first_without(possible, &newcomers).filter(|_| !self.records_version()) {
            Some((id, schema)) => {
                let reason =
                    format!("it has schema {schema}, and the cluster may use version {possible}: upgrade it");
                Err(ChangeMembershipError::Join(JoinError::Refused { id, reason }))
            }
            None => Ok(()),
        }
    }

    /// The highest version that this node has applied, or has appended as the current leader.
    fn version_in_use(&self) -> u32 {
        self.engine.schema_version().max(self.shared.admission.version_in_use())
    }

    /// Whether the state reliably records its schema version. A split-off group may hold its parent's data
    /// without the parent's version record.
    fn records_version(&self) -> bool {
        self.shared.stores_sessions && !self.engine.membership().is_split_off()
    }

    fn report(&self, round: &Round<C>, report: BoxFuture<'static, SchemaReport<C>>) {
        let shared = self.shared.clone();
        round.environment.spawn(Box::pin(supervised(shared.clone(), async move {
            // A closed inbox means that the node is stopping.
            let _ = shared.inbox.push(Event::SchemaReport(Box::new(report.await)));
            Ok(())
        })));
    }

    /// Queries the schemas of `nodes`. Resolves within twice the maximum election timeout.
    fn schemas_of(
        &self,
        round: &Round<C>,
        nodes: &BTreeMap<C::NodeId, C::Node>,
    ) -> BoxFuture<'static, Schemas<C>> {
        let timeout_ms = 2 * self.shared.config().election_timeout_ms_max();
        let deadline = round.now + Duration::from_millis(timeout_ms);
        let queries = join_all(nodes.iter().map(|(&id, node)| {
            let query = (id != self.shared.id).then(|| round.environment.peer_schema(C::host(id), node));
            let clock = self.shared.clock.clone();
            async move {
                let Some(query) = query else { return (id, Ok(C::SCHEMA)) };
                select_biased! {
                    schema = query.fuse() => (id, schema),
                    () = pin!(reached(&*clock, deadline).fuse()) => {
                        let reason = AnyError::error(format!("no response within {timeout_ms} ms"));
                        (id, Err(NetworkError::Unreachable(reason)))
                    }
                }
            }
        }));
        Box::pin(queries.map(inserted))
    }
}

fn write_verdict<C: TypeConfig>(version: u32, members: &Schemas<C>, is_ready: bool) -> Verdict {
    // By declaring its oldest version, a build asserts that all members support it. Only a rejected handshake
    // contradicts that.
    let counts = |error: &NetworkError| {
        C::SCHEMA.oldest() < version
            || matches!(error, NetworkError::Refused(_)) && !rules::is_not_exchanged(error)
    };
    let counted = members.iter().filter(|(_, schema)| schema.as_ref().err().is_none_or(counts));
    match rules::check_members(version, counted) {
        Ok(()) => Verdict::Supported,
        Err(reason) if is_ready || rules::first_without(version, members).is_some() => {
            Verdict::Unsupported(reason)
        }
        // The version may turn out to be in use already, and then an unreachable member must not block it.
        Err(_) => Verdict::TooEarly,
    }
}
