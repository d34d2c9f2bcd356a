//! A record as a line of CSV.

use std::borrow::Cow;

use procession::{Partition, Stored};

/// `key,partition,offset,value`, with its line end.
pub(crate) fn line(partition: Partition, stored: &Stored) -> Vec<u8> {
    let mut line = field(stored.record.key().map(AsRef::as_ref));
    line.extend(format!(",{partition},{},", stored.offset).into_bytes());
    line.extend(field(stored.record.payload().map(AsRef::as_ref)));
    line.push(b'\n');
    line
}

/// An absent value is an empty field, and an empty one is `""`.
fn field(bytes: Option<&[u8]>) -> Vec<u8> {
    let Some(text) = bytes.map(readable) else { return Vec::new() };
    let room = text.len() + 3;
    let mut writer =
        csv::WriterBuilder::new().buffer_capacity(room).from_writer(Vec::with_capacity(room));
    writer.write_record([&*text]).expect("writing to memory");
    let mut line = writer.into_inner().expect("flushing to memory");
    line.pop();
    line
}

/// The text itself. A byte that is not UTF-8 becomes `\xff`, and so that every text can be told from
/// every other, a backslash that would look like the beginning of one becomes `\x5c`.
fn readable(bytes: &[u8]) -> Cow<'_, str> {
    if let Ok(text) = std::str::from_utf8(bytes)
        && !text.contains("\\x")
    {
        return Cow::Borrowed(text);
    }
    let mut readable = String::with_capacity(bytes.len() + 16);
    for chunk in bytes.utf8_chunks() {
        let mut rest = chunk.valid();
        while let Some(at) = rest.find("\\x") {
            let (before, after) = rest.split_at(at);
            let digits = after.bytes().skip(2).take(2).filter(u8::is_ascii_hexdigit).count();
            readable.push_str(before);
            readable.push_str(if digits == 2 { "\\x5cx" } else { "\\x" });
            rest = &after[2..];
        }
        readable.push_str(rest);
        readable.extend(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
    }
    Cow::Owned(readable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn absent_empty_and_quoted_fields_can_be_told_apart() {
        let field = |bytes| String::from_utf8(field(bytes)).unwrap();
        assert_eq!(field(None), "");
        assert_eq!(field(Some(b"")), "\"\"");
        assert_eq!(field(Some(b"a,\"b\"\n")), "\"a,\"\"b\"\"\n\"");
        assert_eq!(field(Some(b"case-1")), "case-1");
    }

    /// What a reader of the file does.
    fn bytes(text: &str) -> Vec<u8> {
        let (mut bytes, mut rest) = (Vec::new(), text.as_bytes());
        while let [first, after @ ..] = rest {
            let escaped = after.strip_prefix(b"x").and_then(|after| after.first_chunk::<2>());
            let byte = escaped
                .filter(|_| *first == b'\\')
                .and_then(|digits| u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok());
            bytes.push(byte.unwrap_or(*first));
            rest = &rest[if byte.is_some() { 4 } else { 1 }..];
        }
        bytes
    }

    #[test]
    fn text_stays_as_it_is_and_every_other_key_can_be_read_and_told_apart() {
        for text in ["", "case-1", "Zürich", r#"{"path":"C:\\x\\new"}"#, "a\nb\0", r"\x", r"\xg1"]
        {
            assert_eq!(readable(text.as_bytes()), text);
        }
        assert_eq!(readable(b"caf\xe9 au lait"), r"caf\xe9 au lait");
        assert_eq!(readable(br"caf\xe9"), r"caf\x5cxe9");
        let mut random = fastrand::Rng::with_seed(7);
        for _ in 0..100_000 {
            let length = random.usize(..9);
            let any: Vec<u8> =
                (0..length).map(|_| *random.choice(b"\\\\xx5ce\xff\xc3").unwrap()).collect();
            assert_eq!(bytes(&readable(&any)), any);
        }
    }
}
