//! Collects the problems that `migrate` and `import` find before they copy anything. A copy can take long, so the
//! operator gets all of them at once.

mod import;

use std::path::Path;

use quorate_backup::migrate::check_storage;

use crate::client::Failure;
pub use import::open_import;

/// The problems that were found so far.
#[derive(Default)]
pub struct Problems(Vec<Failure>);

impl Problems {
    /// Adds a problem, unless another check has reported the same one.
    pub fn add(&mut self, problem: Failure) {
        if self.0.iter().all(|known| known.message != problem.message) {
            self.0.push(problem);
        }
    }

    /// Returns the value, or records the problem.
    pub fn record<T>(&mut self, result: Result<T, Failure>) -> Option<T> {
        result.map_err(|problem| self.add(problem)).ok()
    }

    /// Fails with one line for each problem, and the exit code of the first. `value` is `None` only if a
    /// problem was recorded in its place.
    pub fn or<T>(self, value: Option<T>) -> Result<T, Failure> {
        let all = self.0.into_iter().reduce(|all, next| Failure {
            message: format!("{}\n{}", all.message, next.message),
            ..all
        });
        match all {
            Some(failure) => Err(failure),
            None => Ok(value.expect("a missing value has a problem")),
        }
    }

    /// Checks that the data directory can be created, and that its file system has `needed` free bytes.
    pub fn check_storage(&mut self, data_dir: &Path, needed: u64) {
        for problem in check_storage(data_dir, needed) {
            self.add(problem.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_testkit::TempDir;

    use super::*;

    #[test]
    fn storage_is_checked_at_the_nearest_existing_directory() {
        let dir = TempDir::new();
        std::fs::write(dir.0.join("file"), "").unwrap();
        let check = |path, needed| {
            let mut problems = Problems::default();
            problems.check_storage(&dir.0.join(path), needed);
            problems.or(Some(())).map_err(|failure| failure.message)
        };
        assert_eq!(check("new/data", 1), Ok(()));
        assert!(check("new/data", u64::MAX).unwrap_err().contains("of free space"));
        assert!(check("file/data", 1).unwrap_err().contains("not a directory"));
    }
}
