//! Use of the transport from runtimes other than tokio.

use async_compat::CompatExt as _;
use futures::FutureExt as _;

/// Calls `create` in the current tokio runtime or, if there is none, in a private one. That runtime has one
/// thread, which starts on first use and serves the whole process.
///
/// Create a [`GrpcNetwork`](crate::GrpcNetwork) through it to run a node on smol or any other runtime. The
/// network and [`GrpcServer`](crate::GrpcServer) then work from any thread.
///
/// ```
/// # use openconsensus::{EntryCodec, MessagePackCodec, TypeConfig};
/// use openconsensus_network_grpc::{GrpcConfig, GrpcNetwork, with_tokio};
///
/// # fn create<C: TypeConfig<NodeId = u64>>() -> Result<(), Box<dyn std::error::Error>> where MessagePackCodec: EntryCodec<C> {
/// let network = with_tokio(|| GrpcNetwork::<C, MessagePackCodec>::new(GrpcConfig::new("counters"), 1))?;
/// # Ok(())
/// # }
/// ```
pub fn with_tokio<T>(create: impl FnOnce() -> T) -> T {
    async { create() }.compat().now_or_never().expect("the future awaits nothing")
}
