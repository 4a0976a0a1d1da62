//! The figures of `mntr` that take long to find.

use quorate_member::{Error, ZooKeeper};

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Resources {
    pub data_bytes: u64,
    /// The open file descriptors and their limit, where the system tells.
    pub descriptors: Option<(usize, usize)>,
}

impl Resources {
    pub async fn measure(handle: &ZooKeeper) -> Result<Resources, Error> {
        let (view, ()) = handle.tree_view(|| ()).await?;
        view.scan(|view| {
            Ok(Resources {
                data_bytes: view.tree().data_bytes()?,
                descriptors: descriptors(),
            })
        })
        .await
    }
}

fn descriptors() -> Option<(usize, usize)> {
    let limits = std::fs::read_to_string("/proc/self/limits").ok()?;
    let limit = limits
        .lines()
        .find_map(|line| line.strip_prefix("Max open files"))?;
    Some((
        std::fs::read_dir("/proc/self/fd").ok()?.count(),
        limit.split_whitespace().next()?.parse().ok()?,
    ))
}
