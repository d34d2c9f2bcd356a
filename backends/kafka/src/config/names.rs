//! Validates names locally. Brokers would answer an invalid one with a retryable error.

use std::borrow::Cow;

use procession_core::{Error, ErrorKind};

/// The brokers' limit.
const TOPIC_BYTES_MAX: usize = 249;

/// Applies the brokers' rules for topic names.
pub(crate) fn check_topic(name: &str) -> Result<(), Error> {
    let is_legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    let why: Cow<'static, str> = if name.is_empty() {
        "the topic name is empty".into()
    } else if let Some(other) = name.chars().find(|c| !is_legal(*c)) {
        format!("the topic name contains {other:?}; use only a-z, A-Z, 0-9, \".\", \"_\" and \"-\"")
            .into()
    } else if matches!(name, "." | "..") {
        "the topic name cannot be \".\" or \"..\"".into()
    } else if name.len() > TOPIC_BYTES_MAX {
        format!("the topic name has {} characters; the limit is {TOPIC_BYTES_MAX}", name.len())
            .into()
    } else {
        return Ok(());
    };
    refuse(format!("connect to topic {name:?}"), why)
}

/// Refuses patterns that cannot match any topic.
pub(crate) fn check_pattern(pattern: &str) -> Result<(), Error> {
    let why = if pattern.is_empty() {
        "an empty pattern matches no topic; use `.*` to match all"
    } else if pattern.contains('\0') {
        "the pattern contains a zero byte"
    } else {
        return Ok(());
    };
    refuse(format!("connect to topics matching {pattern:?}"), why)
}

/// Validates a consumer group id. `operation` names the operation for the error.
pub(crate) fn check_subscription(name: &str, operation: &str) -> Result<(), Error> {
    let why = if name.is_empty() {
        "the subscription name is empty"
    } else if name.contains('\0') {
        "the subscription name contains a zero byte"
    } else {
        return Ok(());
    };
    refuse(format!("{operation} of subscription {name:?}"), why)
}

fn refuse(operation: String, why: impl Into<Cow<'static, str>>) -> Result<(), Error> {
    Err(Error::new(ErrorKind::Config, operation).with_hint(why))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_names_follow_the_brokers_rules() {
        let longest = "a".repeat(249);
        for name in ["orders", "Orders.v2_eu-west", "...", "0", "__consumer_offsets", &longest] {
            check_topic(name).unwrap();
        }
        let too_long = "a".repeat(250);
        for name in ["", ".", "..", "bad name!", "a/b", "größe", "a\0", "a\n", &too_long] {
            assert_eq!(check_topic(name).unwrap_err().kind(), ErrorKind::Config, "{name:?}");
        }
    }

    #[test]
    fn errors_escape_control_characters() {
        let error = check_topic("orders\0").unwrap_err().to_string();
        assert!(error.contains(r#""orders\0""#) && !error.contains('\0'), "{error}");
    }
}
