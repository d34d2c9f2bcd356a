//! Reads the token of the admin routes, and other secrets.

use std::env::{self, VarError};
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use crate::error::CliError;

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
    let read = File::open(path).and_then(|it| io::read_to_string(it.take(TOKEN_BYTES_MAX + 1)));
    let cause = match read {
        Ok(token) if token.len() as u64 <= TOKEN_BYTES_MAX => {
            // Windows editors write a byte order mark.
            return Ok(Some(token.trim_start_matches('\u{feff}').to_owned()));
        }
        Ok(_) => format!("it is longer than {TOKEN_BYTES_MAX} bytes"),
        Err(error) => error.to_string(),
    };
    if path.to_string_lossy().starts_with("whsec_") {
        return Err(
            format!("cannot read {what}: name a file that contains it, or set {variable}").into()
        );
    }
    Err(format!("cannot read {what} from {}: {cause}", path.display()).into())
}
