//! Random numbers, and the hash tables whose order of iteration depends on them.

use std::io;

/// A hash map whose order a simulation's seed determines.
pub type HashMap<K, V> = std::collections::HashMap<K, V, RandomState>;

/// A hash set whose order a simulation's seed determines.
pub type HashSet<T> = std::collections::HashSet<T, RandomState>;

/// Unpredictable bytes, which are suitable for secrets.
///
/// # Errors
/// If the system's generator fails.
pub fn random_bytes<const N: usize>() -> io::Result<[u8; N]> {
    #[cfg(feature = "simulation")]
    if let Some(process) = crate::simulation::current() {
        return Ok(std::array::from_fn(|_| process.random() as u8));
    }
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|error| io::Error::other(error.to_string()))?;
    Ok(bytes)
}

#[cfg(not(feature = "simulation"))]
pub use std::hash::RandomState;

#[cfg(feature = "simulation")]
pub use seeded::RandomState;

#[cfg(feature = "simulation")]
mod seeded {
    use std::hash::{BuildHasher, DefaultHasher, Hasher};

    /// See [`std::hash::RandomState`].
    #[derive(Clone, Debug)]
    pub struct RandomState(DefaultHasher);

    impl Default for RandomState {
        fn default() -> RandomState {
            let Some(process) = crate::simulation::current() else {
                return RandomState(std::hash::RandomState::new().build_hasher());
            };
            let mut hasher = DefaultHasher::new();
            hasher.write_u64(process.random());
            RandomState(hasher)
        }
    }

    impl BuildHasher for RandomState {
        type Hasher = DefaultHasher;

        fn build_hasher(&self) -> DefaultHasher {
            self.0.clone()
        }
    }
}
