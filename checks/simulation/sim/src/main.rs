//! `quorate-sim` runs seeds and prints a summary. For each seed that fails, it prints the reason and the
//! command that replays it.

mod program {
    pub mod args;
    pub mod cpu;
    pub mod groups;
    pub mod seeds;
    pub mod summary;
}

use std::process::ExitCode;

use program::args::{self, HELP, Wanted};
use program::{groups, seeds};

fn main() -> ExitCode {
    match args::parse(std::env::args().skip(1)) {
        Ok(Wanted::Help) => {
            print!("{HELP}");
            ExitCode::SUCCESS
        }
        Ok(Wanted::Seeds(options)) if options.groups => groups::run(&options),
        Ok(Wanted::Seeds(options)) => seeds::run(&options),
        Err(wrong) => {
            eprintln!("quorate-sim: {wrong}\n\n{HELP}");
            ExitCode::from(2)
        }
    }
}
