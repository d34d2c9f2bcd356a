//! Removes the values that serde quotes from its errors, which reach logs and the admin API.

use serde::de::Error as _;

use crate::failure::BoxError;

/// How serde's messages start if they quote a value. They end with what was expected, and the position.
const QUOTING: [&str; 3] = ["invalid type: ", "invalid value: ", "unknown variant "];

/// Returns any other error unchanged.
pub(super) fn without_value(error: BoxError) -> BoxError {
    let Some(text) = error.downcast_ref::<serde_json::Error>().map(ToString::to_string) else {
        return error;
    };
    if !QUOTING.iter().any(|start| text.starts_with(start)) {
        return error;
    }
    // The value may contain any text, so search from both ends.
    match (text.find(['"', '`']), text.rfind(", expected ")) {
        (Some(start), Some(end)) if start < end => {
            serde_json::Error::custom([text[..start].trim_end(), &text[end..]].concat()).into()
        }
        _ => error,
    }
}
