//! The CPU time of this process, where the system reports it.

use std::time::Duration;

/// The CPU time of all threads of the process.
pub fn of_process() -> Option<Duration> {
    // utime and stime are the 14th and 15th fields, in hundredths of a second. The second field is a name in
    // brackets, which may contain spaces.
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    let (_, rest) = stat.rsplit_once(')')?;
    let mut fields = rest.split_whitespace().skip(11);
    let (user, system): (u64, u64) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
    Some(Duration::from_millis(10 * (user + system)))
}
