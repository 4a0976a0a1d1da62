//! The files that a killed writer leaves in a backup directory. An object is written as `NAME#NUMBER` and then renamed,
//! and listings hide such names, so the retention never asks for their deletion.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::SystemTime;
use std::{fs, io};

/// Deletes the partial files that are due with these objects: those in the same folder that are no newer. An object at
/// the top of a timeline is deleted only with the timeline, and takes all of its partial files along.
pub(super) fn remove_with(directory: &Path, objects: &[String]) -> io::Result<()> {
    let mut limits = BTreeMap::<&str, Option<SystemTime>>::new();
    for object in objects {
        if let Some((folder, _)) = object.rsplit_once('/') {
            let modified = fs::metadata(directory.join(object)).and_then(|it| it.modified());
            let limit = limits.entry(folder).or_default();
            *limit = modified.ok().max(*limit);
        }
    }
    limits.into_iter().try_for_each(|(folder, limit)| {
        let is_timeline = !folder.contains('/');
        remove(&directory.join(folder), &|modified| {
            is_timeline || Some(modified) <= limit
        })
    })
}

fn remove(folder: &Path, is_due: &impl Fn(SystemTime) -> bool) -> io::Result<()> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name();
        let suffix = name.to_str().and_then(|name| name.rsplit_once('#'));
        if entry.file_type()?.is_dir() {
            remove(&entry.path(), is_due)?;
        } else if suffix.is_some_and(|(_, number)| number.parse::<u32>().is_ok())
            // A running writer may have renamed it.
            && entry.metadata().and_then(|it| it.modified()).is_ok_and(is_due)
        {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_partial_file_goes_with_the_next_object_or_with_its_timeline() {
        let directory = std::env::temp_dir().join(format!("quorate-partial-{}", std::process::id()));
        let names = ["u/s/0#1", "t/s/notes#a", "t/s/1#1", "t/s/2", "t/s/3#1", "t/head"];
        for (age, name) in names.iter().enumerate() {
            let path = directory.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            let modified = SystemTime::UNIX_EPOCH + Duration::from_secs(age as u64);
            fs::File::create(path).unwrap().set_modified(modified).unwrap();
        }
        let missing_after = |object: &str| {
            remove_with(&directory, &[object.to_owned()]).unwrap();
            Vec::from_iter(names.into_iter().filter(|name| !directory.join(name).exists()))
        };
        assert_eq!(missing_after("t/s/2"), ["t/s/1#1"]);
        assert_eq!(missing_after("t/head"), ["t/s/1#1", "t/s/3#1"]);
        fs::remove_dir_all(directory).unwrap();
    }
}
