//! Carries a member's name in its `client.id`, which the coordinator reports to other clients.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

const PREFIX: &str = "procession:";
const ENCODED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b':').remove(b'#');

/// Percent-encodes the name, because librdkafka writes the id into its JSON statistics without escaping it.
pub(crate) fn client_id(name: &str) -> String {
    format!("{PREFIX}{}", utf8_percent_encode(name, ENCODED))
}

/// The inverse of [`client_id`]; `None` for any other id.
pub(crate) fn member_name(id: &str) -> Option<String> {
    let name = percent_decode_str(id.strip_prefix(PREFIX)?).decode_utf8().ok()?;
    (!name.is_empty() && client_id(&name) == id).then(|| name.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_survives_and_other_ids_have_none() {
        assert_eq!(client_id("web-1:42#2"), "procession:web-1:42#2");
        assert_eq!(client_id("a_b.ä ~%"), "procession:a_b.%C3%A4%20%7E%25");
        for name in ["web-1:42#2", " <b>\"käse\" 100%\\"] {
            assert!(!client_id(name).contains(['"', '\\', ' ']));
            assert_eq!(member_name(&client_id(name)).as_deref(), Some(name));
        }
        for id in ["rdkafka", "procession:", "procession:%", "procession:%aé", "procession:%ff"] {
            assert_eq!(member_name(id), None, "{id}");
        }
    }
}
