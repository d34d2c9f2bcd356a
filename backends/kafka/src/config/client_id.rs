//! Carries a member's name in its `client.id`, which the coordinator reports to other clients.

const PREFIX: &str = "procession:";

/// Percent-encodes the name, because librdkafka writes the id into its JSON statistics without escaping it.
pub(crate) fn client_id(name: &str) -> String {
    let encode = |byte: u8| match byte.is_ascii_alphanumeric() || b"-_.:#".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    format!("{PREFIX}{}", name.bytes().map(encode).collect::<String>())
}

/// The inverse of [`client_id`]; `None` for any other id.
pub(crate) fn member_name(id: &str) -> Option<String> {
    let mut parts = id.strip_prefix(PREFIX)?.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend(rest.as_bytes());
    }
    String::from_utf8(bytes).ok().filter(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_survives_and_other_ids_have_none() {
        assert_eq!(client_id("web-1:42#2"), "procession:web-1:42#2");
        for name in ["web-1:42#2", " <b>\"käse\" 100%\\"] {
            assert!(!client_id(name).contains(['"', '\\', ' ']));
            assert_eq!(member_name(&client_id(name)).as_deref(), Some(name));
        }
        for id in ["rdkafka", "procession:", "procession:%", "procession:%aé", "procession:%ff"] {
            assert_eq!(member_name(id), None, "{id}");
        }
    }
}
