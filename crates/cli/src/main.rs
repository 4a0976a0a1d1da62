//! The `quorate` binary. It picks the sub-command, runs it on a current-thread runtime, and turns its failure
//! into a message and an exit code. The modules hold the commands.

mod admin;
mod allocator;
mod args;
mod backup;
mod bench;
mod cert;
mod chart;
mod client;
mod data_dir;
mod debug_log;
mod demo;
mod diff;
mod discovery;
mod exit_code;
mod flags;
mod gateway;
mod logging;
mod migrate;
mod notify;
mod output;
mod profile;
mod program_name;
mod recover;
#[cfg(test)]
mod reference;
mod register;
mod salvage;
mod scratch;
mod serve;
mod settings;
mod snapshot;
mod text;
mod tls;
mod ui;
mod urls;

use std::ffi::OsString;
use std::future::Future;
use std::pin::Pin;
use std::process::ExitCode;
use std::time::Duration;

use args::{Command, DebugCommand, MemberCommand, parse};
use client::Failure;
use flags::Program;
use rustix::fs::Mode;
use rustix::process::umask;

/// Chooses the cryptography for HTTP clients.
fn install_tls_provider() {
    #[allow(deprecated, reason = "the other provider takes much longer to build")]
    let provider = rustls::crypto::ring::default_provider();
    // Fails if there is one already, which is as good.
    let _ = provider.install_default();
}

fn main() -> ExitCode {
    // `run_server` does this too, but by then the parser has touched memory, which stays in huge pages. Other
    // commands are not tuned, because the programs that they start would inherit the setting.
    if std::env::args_os().nth(1).is_some_and(|arg| arg == "serve") {
        allocator::tune();
    }
    let result = match serve_as_etcd() {
        Some(flags) => flags.and_then(run_as_etcd),
        None => run(parse::parse(std::env::args_os())
            .unwrap_or_else(|error| mistyped(&error))
            .command),
    };
    let code = match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if !failure.message.is_empty() {
                output::report(&failure.message);
            }
            ExitCode::from(exit_code::of_failure(&failure))
        }
    };
    logging::flush();
    code
}

/// Prints an error of the command line, or the help that was asked for, and ends the program.
fn mistyped(error: &clap::Error) -> ! {
    // If the text cannot be printed, the exit code still tells.
    let _ = error.print();
    std::process::exit(exit_code::of_mistake(error).into())
}

/// Scripts may call the program by the name `etcd` (through a link). They expect the server then, with all
/// arguments as its flags.
fn serve_as_etcd() -> Option<Result<Vec<String>, Failure>> {
    let mut args = std::env::args_os();
    let program = args.next()?;
    let name = std::path::Path::new(&program).file_stem()?;
    let text = |arg: OsString| {
        arg.into_string()
            .map_err(|arg| Failure::usage(format!("the argument {} is not valid UTF-8", arg.display())))
    };
    (name == "etcd").then(|| args.map(text).collect())
}

/// Runs the server, or a sub-command of etcd, which can only be the first argument.
fn run_as_etcd(args: Vec<String>) -> Result<(), Failure> {
    create_private_files();
    match args.first().map(String::as_str) {
        Some("gateway") => gateway::run(&args[1..]),
        Some("grpc-proxy") => Err(Failure::usage(
            "grpc-proxy is not supported; connect clients directly to the members, or use 'etcd \
             gateway'",
        )),
        _ => run_server(args, Program::Etcd),
    }
}

fn run_server(flags: Vec<String>, program: Program) -> Result<(), Failure> {
    allocator::tune();
    serve::run(flags, program)
}

/// From now on, every file and directory that this process creates is for its owner only, also in dependencies.
fn create_private_files() {
    let others = Mode::RWXG | Mode::RWXO;
    umask(umask(others) | others);
}

fn run(command: Command) -> Result<(), Failure> {
    // `lock` and `watch` create no files, and the user's command would inherit the umask. Certificates are public,
    // and `cert` sets the mode of each file.
    if !matches!(
        command,
        Command::Lock(_) | Command::Watch(_) | Command::Cert { .. }
    ) {
        create_private_files();
    }
    match command {
        Command::Serve { flags } => run_server(flags, Program::Quorate),
        Command::Demo(args) => block_on(demo::run(args)),
        Command::Put(args) => block_on(client::keys::put(args)),
        Command::Get(args) => block_on(client::keys::get(args)),
        Command::Del(args) => block_on(client::keys::del(args)),
        Command::Watch(args) => block_on(client::watch::watch(args)),
        Command::Txn(args) => block_on(client::txn::txn(args)),
        Command::Compaction(args) => block_on(client::keys::compaction(args)),
        Command::Lease { command } => block_on(client::leases::lease(command)),
        Command::Lock(args) => block_on(client::lock::lock(args)),
        Command::Elect(args) => block_on(client::lock::elect(args)),
        Command::Status(args) => block_on(client::endpoints::status(args)),
        Command::Doctor(args) => block_on(admin::doctor::run(args)),
        Command::Top(args) => block_on(admin::top::run(args)),
        Command::Events(args) => block_on(admin::events::run(args)),
        Command::Scrub(args) => block_on(admin::scrub::run(args)),
        Command::Du(args) => block_on(admin::du::run(args)),
        Command::History(args) => block_on(admin::history::run(args)),
        Command::Revert(args) => block_on(admin::revert::run(args)),
        Command::Register(args) => block_on(register::run(args)),
        Command::Services(args) => block_on(admin::services::run(args)),
        Command::Locks(args) => block_on(admin::locks::run(args)),
        Command::Ui(args) => block_on(ui::run(args)),
        Command::Endpoint { command } => block_on(client::endpoints::endpoint(command)),
        Command::MoveLeader(args) => block_on(client::maintenance::move_leader(args)),
        Command::MakeMirror(args) => block_on(client::mirror::mirror(args)),
        Command::Defrag(args) => block_on(client::maintenance::defrag(args)),
        Command::Alarm { command } => block_on(client::maintenance::alarm(command)),
        Command::Witness { command } => block_on(admin::witness::run(command)),
        Command::Upgrade { command } => block_on(admin::upgrade::run(command)),
        Command::Downgrade { command } => block_on(client::maintenance::downgrade(command)),
        Command::Check { command } => block_on(bench::check::check(command)),
        Command::Member { command } => match command {
            MemberCommand::List(args) => block_on(client::members::list(args)),
            MemberCommand::Add(args) => block_on(client::membership::add(args)),
            MemberCommand::Remove(args) => block_on(client::membership::remove(args)),
            MemberCommand::Promote(args) => block_on(client::membership::promote(args)),
            MemberCommand::Update(args) => block_on(client::membership::update(args)),
            MemberCommand::Replace(args) => block_on(client::replace::replace(args)),
            MemberCommand::Sync(args) => block_on(client::sync::sync(args)),
        },
        Command::User { command } => block_on(client::users::user(command)),
        Command::Role { command } => block_on(client::roles::role(command)),
        Command::Auth { command } => block_on(client::users::auth(command)),
        Command::Cert { command } => cert::run(&command),
        Command::Snapshot { command } => snapshot::run(command),
        Command::Backup { command } => backup::run(command),
        Command::Restore(args) => block_on(backup::restore(args)),
        Command::Import(args) => snapshot::import(args),
        Command::Export(args) => snapshot::export::run(&args),
        Command::Migrate(args) => migrate::run(&args),
        Command::Recover(args) => recover::run(&args),
        Command::Diff(args) => block_on(diff::run(args)),
        Command::Salvage(args) => salvage::run(&args),
        Command::Bench { command } => block_on(bench::run(command)),
        Command::Debug {
            command: DebugCommand::Log { dir },
        } => debug_log::run(&dir),
        Command::Debug {
            command: DebugCommand::Chart { command },
        } => block_on(chart::run(command)),
        Command::Options => {
            output::print(args::help::global_options().as_bytes());
            Ok(())
        }
        Command::Version => {
            let version = match program_name::runs_as_etcdctl() {
                true => client::etcdctl::version(),
                false => serve::version(),
            };
            output::print(version.as_bytes());
            Ok(())
        }
        Command::Completions { shell } => {
            output::print(&args::completion::script(shell));
            Ok(())
        }
    }
}

fn block_on(work: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    block_on_boxed(Box::pin(work))
}

/// Not generic, so that the scheduler is compiled once and not once for each command.
fn block_on_boxed(work: Pin<Box<dyn Future<Output = Result<(), Failure>> + '_>>) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::refused(format!("cannot start the async runtime: {error}")))?;
    let done = runtime.block_on(work);
    // A thread that hangs on a broken disk must not keep the process from ending.
    runtime.shutdown_timeout(Duration::from_secs(1));
    done
}
