// The files that `sources.py` copies, and two of `checks/support/testkit`.

#[allow(warnings, clippy::all)]
#[path = "../../../../target/schedules/src/crates/quorate/src/host"]
mod host {
    pub mod executor;
    pub mod pool;
    pub mod wakers;
    pub mod work;
    use crate::stand_ins as priority;
}

#[allow(warnings, clippy::all)]
#[path = "../../../../target/schedules/src/crates/member/src"]
mod member {
    pub mod gate {
        pub mod list_threads;
        pub mod workers;
    }
    pub mod store {
        pub mod shared_kv;
    }
}

#[allow(warnings, clippy::all)]
#[path = "../../../../target/schedules/src/crates/env/src"]
mod env {
    pub mod thread;
}

#[allow(dead_code)]
#[path = "../../../support/testkit/src"]
mod testkit {
    pub mod random;
    pub mod store;
}
