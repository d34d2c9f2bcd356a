//! Reads the file of `--properties`, in the syntax of librdkafka's tools or of Java's.

use std::path::Path;

use super::java;
use crate::text_file;

const BYTES_MAX: u64 = 16 << 20;

/// The error omits the line's text, which may be a password.
pub(super) fn read(path: &Path) -> Result<Vec<(String, String)>, String> {
    let failed = |cause: String| format!("cannot read {}: {cause}", path.display());
    let text = text_file::read(path, BYTES_MAX).map_err(failed)?;
    let (mut lines, mut properties) = (text.lines().map(str::trim).zip(1..), Vec::new());
    while let Some((line, number)) =
        lines.find(|(it, _)| !it.is_empty() && !it.starts_with(['#', '!']))
    {
        let parts = line.split_once(['=', ':']).map(|(name, value)| (name.trim(), value.trim()));
        let Some((name, value)) = parts.filter(|(name, _)| is_name(name)) else {
            return Err(failed(format!("line {number}: expected NAME=VALUE")));
        };
        // A password or a folder may end with a backslash.
        let can_continue = !["password", "secret", "location"].iter().any(|it| name.ends_with(it));
        let mut value = value.to_owned();
        while can_continue && value.ends_with('\\') {
            value.pop();
            value.extend(lines.next().map(|(line, _)| line));
        }
        properties.push(java::unescape((name.to_owned(), value)));
    }
    Ok(properties)
}

/// Anything else may be a part of a secret, which the error for an unknown property would repeat.
fn is_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '.' | '_'))
}
