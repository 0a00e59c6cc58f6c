//! The complete command line of an application.

use std::io;
use std::marker::PhantomData;
use std::process::ExitCode;

use clap::{Args, CommandFactory, Parser, Subcommand};
use tokio::runtime::Runtime;

use super::{AdminCommand, CompletionsArgs, EXIT_CODES, RepairCommand, ServeArgs, completions, env_name};
use crate::process::outcome::{Exit, Result};
use crate::process::program;
use crate::{Application, NodeBuilder, Program};

/// Runs the command line of `A`: node, client and admin tool. Return the result from the program's `main`.
pub fn main<A: Application<Store: Default>>() -> ExitCode {
    main_with::<A>(|builder| builder)
}

/// As [`main`]. For `serve`, `configure` gets the builder with the settings of the flags, to add leader tasks
/// or services.
pub fn main_with<A: Application<Store: Default>>(
    configure: impl FnOnce(NodeBuilder<A>) -> NodeBuilder<A>,
) -> ExitCode {
    main_with_store::<A>(Default::default(), configure)
}

/// As [`main_with`], for a store that has no default or other options.
pub fn main_with_store<A: Application>(
    store: <A as Application>::Store,
    configure: impl FnOnce(NodeBuilder<A>) -> NodeBuilder<A>,
) -> ExitCode {
    let Cli { global, command } = super::parse::<Cli<A>>();
    global.run(command.node_runtime(), command.run::<Cli<A>>(store, configure))
}

#[derive(Parser)]
#[command(
    name = A::NAME,
    version = A::VERSION,
    about = format!("The replicated service {}: node, client and admin tool", A::NAME),
    long_about = None,
    after_help = EXIT_CODES,
    arg_required_else_help = true
)]
struct Cli<A: Application> {
    #[command(flatten)]
    global: GlobalArgs<A>,
    #[command(subcommand)]
    command: Command<A>,
}

/// The flags of all commands.
#[derive(Clone, Debug, Args)]
pub struct GlobalArgs<P: Program> {
    #[arg(
        long,
        global = true,
        env = env_name::<P>("LOG"),
        value_name = "FILTER",
        help = format!(
            "Log filter for standard error: a level, or for example {}=debug,warn. Default: info for `serve`, otherwise warn",
            P::PROFILE.prefix()
        )
    )]
    log: Option<String>,
    #[arg(skip)]
    program: PhantomData<fn() -> P>,
}

impl<P: Program> GlobalArgs<P> {
    /// Sets up the process, runs `command` and prints its error. Call it once. `node_runtime` is `None`
    /// unless the command is `serve`.
    pub fn run(
        self,
        node_runtime: Option<io::Result<Runtime>>,
        command: impl Future<Output = Result<Exit>>,
    ) -> ExitCode {
        let filter = self.log.as_deref().unwrap_or(if node_runtime.is_some() { "info" } else { "warn" });
        program::run(P::PROFILE.name(), filter, || node_runtime.unwrap_or_else(Runtime::new), command)
    }
}

/// All commands of an application.
#[derive(Debug, Subcommand)]
#[non_exhaustive]
pub enum Command<A: Application> {
    /// Run a node
    Serve(Box<ServeArgs<A>>),
    /// Apply a command exactly once, and print its response
    Write(super::WriteArgs<A>),
    /// Run a query, and print its result
    Query(super::QueryArgs<A>),
    /// Print commands as they are applied
    Subscribe(super::SubscribeArgs<A>),
    /// The admin commands.
    #[command(flatten)]
    Admin(AdminCommand<A>),
    /// `backup`, `restore`, `recover` and `log`.
    #[command(flatten)]
    Repair(RepairCommand<A>),
    /// Print a completion script for a shell
    Completions(CompletionsArgs),
}

impl<A: Application> Command<A> {
    /// The runtime that the flags of `serve` describe, for [`GlobalArgs::run`]. `None` for any other command.
    pub fn node_runtime(&self) -> Option<io::Result<Runtime>> {
        let Self::Serve(args) = self else { return None };
        Some(args.runtime())
    }

    /// Runs the command. `Root` is the parser of the whole program, for `completions`. See
    /// [`main_with_store`] for the arguments.
    ///
    /// # Errors
    ///
    /// Those of the command, with its exit code.
    pub async fn run<Root: CommandFactory>(
        self,
        store: <A as Application>::Store,
        configure: impl FnOnce(NodeBuilder<A>) -> NodeBuilder<A>,
    ) -> Result<Exit> {
        match self {
            Self::Serve(args) => args.run(configure(args.builder(store)?)).await,
            Self::Write(args) => super::write(args).await,
            Self::Query(args) => super::query(args).await,
            Self::Subscribe(args) => super::subscribe(args).await,
            Self::Admin(command) => command.run().await,
            Self::Repair(command) => command.run(&store).await,
            Self::Completions(args) => completions(&args, Root::command()),
        }
    }
}
