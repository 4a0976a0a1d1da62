//! A frozen copy of the programs and examples that the manual of the last release shows. They must still compile, so
//! each is a documentation test. All other names may change.

#[cfg(doctest)]
#[doc = include_str!("0.4.0/programs.md")]
struct Programs;

macro_rules! examples {
    ($($name:ident: $file:literal,)*) => {$(
        #[cfg(doctest)]
        #[doc = concat!("~~~~no_run\n", include_str!($file), "~~~~")]
        struct $name;
    )*};
}

examples! {
    Channels: "0.4.0/channels.rs",
    Counter: "0.4.0/counter.rs",
    Journal: "0.4.0/journal.rs",
    Lock: "0.4.0/lock.rs",
    Shards: "0.4.0/shards.rs",
}
