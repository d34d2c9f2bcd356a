//! Reads the settings from environment variables.

use std::ffi::OsString;

use super::ConsumerSettings;
use crate::{Error, ErrorKind};

impl ConsumerSettings {
    /// Reads the environment variables whose names start with `prefix`. With `"CONSUMER_"`, the variable
    /// `CONSUMER_TURN_TIMEOUT=30s` sets `turn_timeout`.
    ///
    /// A variable with that prefix that names no setting is logged as a warning and ignored, because a platform or
    /// another library may have set it. An example is `CONSUMER_GROUP`.
    ///
    /// # Errors
    /// [`Config`](ErrorKind::Config) if the value of a setting is invalid. The error names the variable.
    pub fn from_env(prefix: &str) -> Result<Self, Error> {
        Self::from_variables(prefix, std::env::vars_os())
    }

    fn from_variables(
        prefix: &str,
        variables: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, Error> {
        let mut known = Vec::new();
        for (name, value) in variables {
            let name = name.to_string_lossy();
            let Some(key) = name.strip_prefix(prefix).map(str::to_lowercase) else { continue };
            let setting = (key.clone(), value.to_string_lossy().into_owned());
            // Alone first, because most errors do not name their key.
            match envy::from_iter::<_, Self>([setting.clone()]) {
                Ok(_) => known.push(setting),
                Err(envy::Error::Custom(cause)) if cause.starts_with("unknown field") => {
                    tracing::warn!(
                        "the environment variable {name} is ignored, because {key:?} is no setting of the consumer"
                    );
                }
                Err(cause) => return Err(invalid(&name, &cause)),
            }
        }
        envy::from_iter(known).map_err(|cause| invalid(&format!("{prefix}*"), &cause))
    }
}

fn invalid(variable: &str, cause: &envy::Error) -> Error {
    Error::new(ErrorKind::Config, format!("read the environment variable {variable}"))
        .with_hint(cause.to_string())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn read(variables: &[(&str, &str)]) -> Result<ConsumerSettings, Error> {
        let variables = variables.iter().map(|(name, value)| (name.into(), value.into()));
        ConsumerSettings::from_variables("CONSUMER_", variables)
    }

    #[test]
    fn variables_that_name_no_setting_are_ignored() {
        let settings = read(&[
            ("CONSUMER_GROUP", "billing"),
            ("CONSUMER_CONCURRENCY", "8"),
            ("CONSUMER_TURN_TIMEOUT", "30s"),
            ("WORKERS", "many"),
        ]);
        let expected = ConsumerSettings {
            concurrency: Some(8),
            turn_timeout: Some(Duration::from_secs(30)),
            ..ConsumerSettings::default()
        };
        assert_eq!(settings.unwrap(), expected);
    }

    #[test]
    fn an_invalid_value_is_an_error_that_names_its_variable() {
        for name in ["CONSUMER_CONCURRENCY", "CONSUMER_TURN_TIMEOUT", "CONSUMER_ABSENT_KEY"] {
            let error = read(&[("CONSUMER_WORKERS", "2"), (name, "soon")]).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Config);
            assert!(error.to_string().contains(name), "{error}");
        }
    }
}
