//! The causes of the incidents, as files that an operator can create and delete.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use procession::BoxError;

pub(crate) const HOT_KEY: &str = "bulk-import";
pub(crate) const HANGING_KEY: &str = "case-hanging";
/// The first case of the data.
const POISON_KEY: &str = "case-891";

#[derive(Debug)]
pub(crate) struct Causes {
    dir: PathBuf,
    /// The keys that fail like [`POISON_KEY`], but are not in the data.
    pub(crate) extra_poison: Vec<String>,
    /// The import runs while this file exists.
    pub(crate) import: PathBuf,
    /// The database is down while this file exists.
    pub(crate) outage: PathBuf,
}

impl Causes {
    /// Starts the import.
    pub(crate) fn create(dir: &Path, extra_poison: &[String]) -> Result<Self, BoxError> {
        let (import, outage) = (dir.join(HOT_KEY), dir.join("outage"));
        fs::create_dir_all(dir)
            .and_then(|()| File::create(&import))
            .map_err(|error| format!("cannot write to {}: {error}", dir.display()))?;
        Ok(Self { dir: dir.to_owned(), extra_poison: extra_poison.to_vec(), import, outage })
    }

    /// The file that registers the applicant of this case, if the case needs one and it is missing.
    pub(crate) fn missing_applicant(&self, case: &str) -> Option<PathBuf> {
        if case != POISON_KEY && !self.extra_poison.iter().any(|key| key == case) {
            return None;
        }
        let name = case.replace(|c: char| !c.is_ascii_alphanumeric(), "-");
        Some(self.dir.join(format!("applicant-{name}"))).filter(|file| !file.exists())
    }
}
