//! The networks that the core builds on an application's calls, and the destination of what any network receives.

pub(crate) mod byte_network;
pub(crate) mod fair_queue;
pub(crate) mod receiver;
pub(crate) mod request_network;
