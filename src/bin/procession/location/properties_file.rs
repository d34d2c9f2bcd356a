//! Reads the file of `--properties`, in the grammar of `java.util.Properties`.
//!
//! librdkafka's tools have no escapes, so a backslash is text in the passwords and paths of their files.

use std::path::Path;

use crate::text_file;

const BYTES_MAX: u64 = 16 << 20;
const SPACE: [char; 3] = [' ', '\t', '\x0c'];
/// Prefixes of the properties that only librdkafka has. A backslash in their values is not an escape.
const LITERAL: [&str; 10] = [
    "sasl.username",
    "sasl.password",
    "sasl.kerberos.keytab",
    "sasl.kerberos.principal",
    "sasl.oauthbearer.client.secret",
    "sasl.oauthbearer.config",
    "ssl.ca.location",
    "ssl.certificate.location",
    "ssl.crl.location",
    "ssl.key.location",
];
/// Properties of both Java and librdkafka. A backslash in their values is an escape only in a Java file, which is one
/// that has a property from [`JAVA_ONLY`].
const SHARED: [&str; 3] = ["ssl.key.password", "ssl.keystore.location", "ssl.keystore.password"];
const JAVA_ONLY: [&str; 4] = ["sasl.jaas.", "ssl.truststore.", "ssl.keystore.type", "ssl.protocol"];

pub(super) fn read(path: &Path) -> Result<Vec<(String, String)>, String> {
    let latin1 = |bytes: &[u8]| Some(bytes.iter().copied().map(char::from).collect());
    let properties = text_file::read_or(path, BYTES_MAX, latin1).and_then(|text| parse(&text));
    properties.map_err(|cause| format!("cannot read {}: {cause}", path.display()))
}

/// Trims values, as Kafka does. The error omits the line's text, which may be a password.
fn parse(text: &str) -> Result<Vec<(String, String)>, String> {
    let starts = |line: &str, names: &[&str]| names.iter().any(|it| line.starts_with(it));
    let mut lines = text.lines().map(|it| it.trim_start_matches(SPACE)).zip(1..);
    let is_java = lines.clone().any(|(line, _)| starts(line, &JAVA_ONLY));
    let mut properties = Vec::new();
    while let Some((first, number)) =
        lines.find(|(it, _)| !matches!(*it, "" | "\\") && !it.starts_with(['#', '!']))
    {
        let is_literal = starts(first, &LITERAL) || !is_java && starts(first, &SHARED);
        let mut line = first.to_owned();
        while !is_literal && (line.len() - line.trim_end_matches('\\').len()) % 2 == 1 {
            line.pop();
            line.extend(lines.next().map(|(line, _)| line));
        }
        let (name, rest) = line
            .split_at(line.find(|c| "=:".contains(c) || SPACE.contains(&c)).unwrap_or(line.len()));
        let rest = rest.trim_start_matches(SPACE);
        let name =
            unescape(name).filter(|it| is_name(it) && (!rest.is_empty() || it.starts_with("ssl.")));
        let name = name.ok_or_else(|| format!("line {number}: expected NAME=VALUE"))?;
        let value = rest.strip_prefix(['=', ':']).unwrap_or(rest);
        let value = if is_literal { Some(value.to_owned()) } else { unescape(value) };
        let value = value.ok_or_else(|| {
            format!("line {number}: `\\u` needs four hex digits; write a backslash as two")
        })?;
        properties.push((name, value.trim_matches(|c| c <= ' ').to_owned()));
    }
    Ok(properties)
}

/// Anything else may be a part of a secret, which the error for an unknown property would repeat.
fn is_name(text: &str) -> bool {
    let (first, rest) = text.split_once('.').unwrap_or((text, ""));
    !first.is_empty()
        && first.chars().all(|c| c.is_ascii_lowercase() || c == '_')
        && rest.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
}

fn unescape(text: &str) -> Option<String> {
    let (mut units, mut chars) = (Vec::new(), text.chars());
    while let Some(mut c) = chars.next() {
        if c == '\\' {
            c = match chars.next()? {
                'u' => {
                    let unit =
                        (0..4).try_fold(0, |sum, _| Some(sum * 16 + chars.next()?.to_digit(16)?));
                    units.push(unit? as u16);
                    continue;
                }
                't' => '\t',
                'n' => '\n',
                'r' => '\r',
                'f' => '\x0c',
                other => other,
            };
        }
        units.extend_from_slice(c.encode_utf16(&mut [0; 2]));
    }
    String::from_utf16(&units).ok()
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;
    use std::fs;
    use std::process::Command;

    use super::*;

    const READER: &str = r#"class Read { public static void main(String[] args) throws Exception {
        var all = new java.util.Properties();
        all.load(new java.io.FileInputStream("file"));
        for (var name : new java.util.TreeSet<>(all.stringPropertyNames()))
            System.out.write((name + "\0" + all.getProperty(name).trim() + "\0").getBytes("UTF-8"));
        System.out.flush();
    } }"#;

    #[test]
    #[ignore = "needs Java, as scripts/kafka does"]
    fn random_lines_are_read_as_java_reads_them() {
        let parts = [
            "a",
            "é",
            " ",
            "\t",
            "=",
            ":",
            "#",
            "!",
            "\"",
            "\\\\",
            "\\n",
            "\\ ",
            "\\=",
            "\\q",
            "\\u00e4",
            "\\ud83d\\ude00",
            "\\\n  ",
            "\\\r\n",
            "\\\r\t",
        ];
        let (mut random, mut text) = (fastrand::Rng::with_seed(1), String::new());
        for number in 1000..4000 {
            let before = random.choice(["", " \x0c", "# note \\\n", "  ! note\r", "\\\n"]).unwrap();
            let name = random.choice(["a.b", "a\\.b", "a.\\\n  b", "\\u0061.b"]).unwrap();
            let separator = random.choice(["=", ":", " x", " = ", "\t:\t"]).unwrap();
            let value: String = (0..number % 9).filter_map(|_| random.choice(parts)).collect();
            let end = random.choice(["\n", "\r\n", "\r"]).unwrap();
            write!(text, "{before}{name}{number}{separator}{value}{end}").unwrap();
        }
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("file");
        fs::write(&file, Vec::from_iter(text.chars().map(|c| c as u8))).unwrap();
        fs::write(folder.path().join("Read.java"), READER).unwrap();
        let java = Command::new("java").arg("Read.java").current_dir(&folder).output().unwrap();
        let (expected, ours) = (String::from_utf8(java.stdout).unwrap(), read(&file).unwrap());
        let ours: Vec<_> = ours.iter().flat_map(|(name, value)| [name, value]).collect();
        assert_eq!(ours, Vec::from_iter(expected.split_terminator('\0')));
    }

    #[test]
    fn a_backslash_is_text_only_in_the_files_of_librdkafka() {
        let first = |text| parse(text).unwrap().remove(0).1;
        assert_eq!(first("sasl.password=a\\b\\\nacks=all"), "a\\b\\");
        assert_eq!(first("ssl.key.password=a\\\\b"), "a\\\\b");
        assert_eq!(first("ssl.key.password=a\\\\b\nssl.keystore.type=PEM"), "a\\b");
    }
}
