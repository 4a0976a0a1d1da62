//! The run-time switch of the instrumented copy. `PROOF_ON` names the one bug or mutant that is active.
//! Each switch that a process consults is appended once to the file `PROOF_LOG`.

use std::io::Write;
use std::sync::OnceLock;

pub struct Switch(pub &'static str, pub OnceLock<bool>);

#[macro_export]
macro_rules! switch {
    ($name:literal) => {{
        static SWITCH: $crate::Switch = $crate::Switch($name, ::std::sync::OnceLock::new());
        &SWITCH
    }};
}

pub fn on(switch: &Switch) -> bool {
    *switch.1.get_or_init(|| {
        if let Some(path) = std::env::var_os("PROOF_LOG") {
            let mut log = std::fs::File::options().append(true).open(path).expect("PROOF_LOG exists");
            log.write_all(format!("{}\n", switch.0).as_bytes()).expect("PROOF_LOG is writable");
        }
        std::env::var_os("PROOF_ON").is_some_and(|name| name == switch.0)
    })
}

/// Consults only the switch that would change the value, so the log shows which outcomes a test saw.
pub fn force(value: bool, to_true: &Switch, to_false: &Switch) -> bool {
    if value { !on(to_false) } else { on(to_true) }
}

/// Inverts a comparison of equal operands, which turns `<` into `<=` and the reverse.
pub fn bound(value: bool, are_equal: bool, switch: &Switch) -> bool {
    value != (are_equal && on(switch))
}

pub fn quantify<I: Iterator>(items: &mut I, holds: impl FnMut(I::Item) -> bool, all: bool) -> bool {
    if all { items.all(holds) } else { items.any(holds) }
}
