//! Reads the token of the admin routes, and other secrets.

use std::env::{self, VarError};
use std::path::Path;

use crate::error::CliError;
use crate::text_file;

/// The token is not an argument, because other users can read command lines.
pub(super) const TOKEN_VARIABLE: &str = "PROCESSION_ADMIN_TOKEN";
const TOKEN_BYTES_MAX: u64 = 4096;

/// The admin token.
pub(super) fn read(file: Option<&Path>) -> Result<Option<String>, CliError> {
    read_secret("the admin token", file, TOKEN_VARIABLE)
}

/// From `file` if it is given, and otherwise from the environment.
pub(super) fn read_secret(
    what: &str,
    file: Option<&Path>,
    variable: &str,
) -> Result<Option<String>, CliError> {
    let Some(path) = file else {
        return match env::var(variable) {
            Ok(token) => Ok(Some(token)),
            Err(VarError::NotPresent) => Ok(None),
            Err(VarError::NotUnicode(_)) => Err(format!("{variable} is not ASCII").into()),
        };
    };
    let cause = match text_file::read(path, TOKEN_BYTES_MAX) {
        Ok(token) => return Ok(Some(token)),
        Err(cause) => cause,
    };
    if path.to_string_lossy().starts_with("whsec_") {
        return Err(
            format!("cannot read {what}: name a file that contains it, or set {variable}").into()
        );
    }
    Err(format!("cannot read {what} from {}: {cause}", path.display()).into())
}
