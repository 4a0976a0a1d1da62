//! Measures many Raft groups on three host processes: resources and failover as the number of groups grows
//! (`scale`), and the CPU time of a write beside dragonboat (`writes`). Tables go to standard output as
//! Markdown, progress to standard error. The same executable is also the Quorate host (`host`).

mod cluster;
mod host;
mod load;
mod options;
mod scale;
mod watch;
mod writes;

/// Modules of the comparison with etcd. A dependency on that crate would bring in gRPC and need `protoc`.
#[allow(dead_code)]
#[path = "../../compare/src"]
mod shared {
    pub mod children;
    pub mod machine;
    pub mod process;
    pub mod stats;
    pub mod table;
}

use std::fs;
use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, ensure};
use clap::Parser;

use crate::cluster::Setup;
use crate::options::{Options, Part, Role};
use crate::shared::{children, machine, process, stats, table};

fn main() -> ExitCode {
    if let Err(error) = start(Options::parse()) {
        eprintln!("error: {error:#}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn start(options: Options) -> Result<()> {
    if let Some(Role::Host(host)) = options.role {
        return host::run(host);
    }
    children::end_on_signals()?;
    let executable = std::env::current_exe()?;
    let parent = options.dir.clone();
    let parent = parent.unwrap_or_else(|| executable.with_file_name("groups-data"));
    let setup = Setup {
        dragonboat: executable.with_file_name("bench-dragonboat"),
        executable,
        dir: parent.join(format!("run-{}", std::process::id())),
        options,
    };
    if setup.options.systems.iter().any(|system| !system.is_quorate()) {
        build_dragonboat(&setup.dragonboat)?;
    }
    fs::create_dir_all(&setup.dir).with_context(|| setup.dir.display().to_string())?;
    let result = run(&setup);
    if setup.options.keep {
        eprintln!("data and logs are in {}", setup.dir.display());
    } else {
        fs::remove_dir_all(&setup.dir)?;
    }
    result
}

fn run(setup: &Setup) -> Result<()> {
    let machine = machine::Machine::here(&setup.dir)?;
    println!("Three hosts on loopback, sharing {}.", machine.line());
    let mut passed = true;
    for part in &setup.options.parts {
        passed &= match part {
            Part::Scale => scale::run(setup),
            Part::Writes => writes::run(setup),
        };
    }
    ensure!(passed, "some cases failed; see the notes below the tables");
    Ok(())
}

fn build_dragonboat(output: &Path) -> Result<()> {
    let mut build = Command::new("go");
    build.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../dragonboat"));
    let status = build.args(["build", "-o"]).arg(output).status();
    let status = status.context("dragonboat needs Go; install it, or pass `--systems quorate`")?;
    ensure!(status.success(), "cannot build the dragonboat host");
    Ok(())
}
