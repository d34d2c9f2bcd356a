//! The retention limits that an operator has stored in a log's folder. They apply while no open handle has its own.

use std::sync::Arc;

use procession_core::{Error, ErrorKind};

use crate::controls::ControlFile;
use crate::retention::policy::RetentionRules;
use crate::segment::folder::Folder;

/// It has the prefix and the format of stored controls, so backups copy it.
pub(crate) const NAME: &str = "controls-retention";
const ENTRY: &str = "limits";

pub(crate) fn read(folder: &Folder) -> Result<RetentionRules, Error> {
    let damaged = || {
        Error::new(ErrorKind::Corrupt, "read the retention limits")
            .at_path(folder.at(NAME))
            .with_hint(
                "the file is damaged; delete it, and set them again with `procession retention`",
            )
    };
    let entries = file(folder).read().map_err(|error| match error.kind() {
        ErrorKind::Corrupt => damaged(),
        _ => error,
    })?;
    let Some(line) = entries.get(ENTRY) else { return Ok(RetentionRules::default()) };
    RetentionRules::from_line(&format!("{line}\n")).ok_or_else(damaged)
}

/// Blocks until the change is synced.
pub(crate) fn write(folder: &Folder, rules: RetentionRules) -> Result<(), Error> {
    file(folder).put(ENTRY.to_owned(), Some(rules.to_line().trim_end().to_owned()))
}

fn file(folder: &Folder) -> ControlFile {
    ControlFile::named(Arc::clone(&folder.disk), folder.path.clone(), NAME)
}
