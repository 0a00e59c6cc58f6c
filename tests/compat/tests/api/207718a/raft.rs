// This file is @generated from the rustdoc JSON of the release, and frozen.
use raft::Observed as _;
use raft::StateChange as _;
use raft::guide::supplied_disk as _;
const _: () = { fn f() { let _: &[raft::HealthFault] = &[raft::HealthFault::Unreachable, raft::HealthFault::DataLost, raft::HealthFault::WrongAddress, raft::HealthFault::DiskStalled, raft::HealthFault::DiskSlow, raft::HealthFault::ApplyStalled, raft::HealthFault::ApplySlow, raft::HealthFault::CommitSlow, raft::HealthFault::LogLagging, raft::HealthFault::SnapshotFailing, raft::HealthFault::DiskFull, raft::HealthFault::LogReadStalled, raft::HealthFault::SnapshotStalled, raft::HealthFault::InstallStalled]; } };
const _: () = { fn f<'a, C: raft::TypeConfig>(a: raft::StateChange<'a, C>) -> bool { matches!(a, raft::StateChange::Applied { .. }) } };
const _: () = { fn f<'a, C: raft::TypeConfig>(a: raft::StateChange<'a, C>) { if let raft::StateChange::Applied { batch: b, .. } = &a { let _: &&'a raft::ApplyBatch<C> = b; } } };
const _: () = { fn f<'a, C: raft::TypeConfig>(a: raft::StateChange<'a, C>) { if let raft::StateChange::Applied { responses: b, .. } = &a { let _: &&'a [C::Response] = b; } } };
const _: () = { fn f<'a, C: raft::TypeConfig>(a: raft::StateChange<'a, C>) -> bool { matches!(a, raft::StateChange::Replaced { .. }) } };
const _: () = { fn f<'a, C: raft::TypeConfig>(a: raft::StateChange<'a, C>) { if let raft::StateChange::Replaced { applied: b, .. } = &a { let _: &&'a raft::AppliedState<C> = b; } } };
const _: () = { fn f<'a, C: raft::TypeConfig>() { let _: &[raft::StateChange<'a, C>] = &[]; } };
const _: () = { fn f<'a, C: Debug + raft::TypeConfig>(a: raft::StateChange<'a, C>) -> impl Debug where C::Response: Debug { a } };
const _: () = { fn f<'a, C: raft::TypeConfig>(a: raft::StateChange<'a, C>) -> impl Send + Sync { a } };
const _: () = { fn f<'s, M, F>(a: &'s raft::Observed<M, F>) -> &'s M { <raft::Observed<M, F>>::inner(a) } };
const _: () = { fn f<C, M, F>(a: raft::Observed<M, F>) -> impl raft::RaftStateMachine<C> where C: raft::TypeConfig, F: FnMut(raft::StateChange<'_, C>) + raft::MaybeSend + 'static, M: raft::RaftStateMachine<C> { a } };
const _: () = { fn f<M, F, C: raft::TypeConfig>(a: M, b: F) -> raft::Observed<M, F> where F: FnMut(raft::StateChange<'_, C>) + raft::MaybeSend + 'static, M: raft::RaftStateMachine<C> { <raft::Observed<M, F>>::new::<C>(a, b) } };
const _: () = { fn f<M, F>(a: raft::Observed<M, F>) -> impl Send where F: Send, M: Send { a } };
const _: () = { fn f<M, F>(a: raft::Observed<M, F>) -> impl Sync where F: Sync, M: Sync { a } };
const _: () = { fn f<M: Debug, F>(a: raft::Observed<M, F>) -> impl Debug { a } };
