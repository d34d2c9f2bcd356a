//! Converts the properties of Kafka's Java clients to those of librdkafka.

pub(super) const JAAS: &str = "sasl.jaas.config";
const OAUTH: &str = "pass --oauth-command";
/// The start of a name, and what to do instead.
const EQUIVALENTS: [(&str, &str); 19] = [
    ("ssl.truststore.", "set `ssl.ca.location` to a PEM file, which `keytool -list -rfc` prints"),
    (
        "ssl.keystore.type",
        "set `ssl.keystore.location` to a PKCS #12 file, or `ssl.certificate.location` and `ssl.key.location` to PEM files",
    ),
    ("ssl.keystore.key", "set `ssl.key.pem`"),
    ("ssl.keystore.certificate.chain", "set `ssl.certificate.pem`"),
    ("ssl.protocol", "set the TLS versions in OpenSSL's configuration"),
    ("ssl.enabled.protocols", "set the TLS versions in OpenSSL's configuration"),
    ("sasl.login.", OAUTH),
    ("sasl.client.callback.handler.class", OAUTH),
    ("partitioner.", "set `partitioner` to murmur2_random, consistent_random or fnv1a_random"),
    ("fetch.max.wait.ms", "set `fetch.wait.max.ms`"),
    ("max.request.size", "set `message.max.bytes`"),
    ("send.buffer.bytes", "set `socket.send.buffer.bytes`"),
    ("receive.buffer.bytes", "set `socket.receive.buffer.bytes`"),
    ("default.api.timeout.ms", "set `socket.timeout.ms`"),
    ("max.poll.records", "set `budget_records` in the file of --config"),
    ("key.serializer", "pass --key-format if the keys are not text"),
    ("key.deserializer", "pass --key-format if the keys are not text"),
    ("value.serializer", "encode the payloads before you send them"),
    ("value.deserializer", "decode the payloads in your command or service"),
];

/// Other properties are returned unchanged. No error repeats a value.
pub(super) fn convert(name: String, value: String) -> Result<Vec<(String, String)>, String> {
    let value = match (name.as_str(), value.as_str()) {
        (JAAS, _) => return login(&value).map_err(|cause| format!("cannot use `{JAAS}`: {cause}")),
        ("ssl.keystore.type", "PKCS12") => return Ok(Vec::new()),
        ("ssl.endpoint.identification.algorithm", "") => "none".to_owned(),
        ("partition.assignment.strategy", _) => assignors(&value),
        _ => value,
    };
    match EQUIVALENTS.iter().find(|(start, _)| name.starts_with(start)) {
        Some((_, advice)) => {
            Err(format!("`{name}` is a property of the Java client; remove it, and {advice}"))
        }
        None => Ok(vec![(name, value)]),
    }
}

/// Java's default list mixes both kinds of assignor, which librdkafka refuses. Such a member rebalances eagerly.
fn assignors(list: &str) -> String {
    let name = |it: &str| match it.trim().trim_start_matches("org.apache.kafka.clients.consumer.") {
        "RangeAssignor" => "range".to_owned(),
        "RoundRobinAssignor" => "roundrobin".to_owned(),
        "CooperativeStickyAssignor" => "cooperative-sticky".to_owned(),
        other => other.to_ascii_lowercase(),
    };
    let mut names: Vec<_> = list.split(',').map(name).collect();
    if names.len() > 1 {
        names.retain(|it| it != "cooperative-sticky");
    }
    names.join(",")
}

/// Reads `MODULE required username="…" password="…";`.
fn login(config: &str) -> Result<Vec<(String, String)>, &'static str> {
    const EXPECTED: &str = "expected `required username=\"NAME\" password=\"PASSWORD\";` after the module, and no other option; or set `sasl.username` and `sasl.password`";
    let words = words(config).ok_or(EXPECTED)?;
    let words: Vec<_> = words.iter().map(String::as_str).collect();
    match words.first().and_then(|module| module.rsplit('.').next()) {
        Some("PlainLoginModule" | "ScramLoginModule") => {}
        Some("Krb5LoginModule") => {
            return Err("set `sasl.kerberos.principal` and `sasl.kerberos.keytab` instead");
        }
        _ => {
            return Err(
                "only PLAIN and SCRAM logins are read from it; for tokens, remove it and pass --oauth-command",
            );
        }
    }
    match words[1..] {
        [_, "username", user, "password", password]
        | [_, "password", password, "username", user] => Ok(vec![
            ("sasl.username".into(), user.into()),
            ("sasl.password".into(), password.into()),
        ]),
        _ => Err(EXPECTED),
    }
}

/// `None` if a quote is not closed.
fn words(config: &str) -> Option<Vec<String>> {
    let is_separator = |c: char| c.is_whitespace() || "=;".contains(c);
    let (mut words, mut chars) = (Vec::new(), config.chars());
    while let Some(first) = chars.find(|c| !is_separator(*c)) {
        let mut word = String::new();
        if "\"'".contains(first) {
            loop {
                match chars.next()? {
                    '\\' => word.push(chars.next()?),
                    c if c == first => break,
                    c => word.push(c),
                }
            }
        } else {
            word.push(first);
            word.extend(chars.by_ref().take_while(|c| !is_separator(*c)));
        }
        words.push(word);
    }
    Some(words)
}

/// Removes the escapes of a Java properties file from a login. In librdkafka's own properties, a backslash is text.
pub(super) fn unescape((name, value): (String, String)) -> (String, String) {
    if name != JAAS {
        return (name, value);
    }
    let (mut plain, mut chars) = (String::new(), value.chars());
    while let Some(c) = chars.next() {
        plain.extend(match (c == '\\').then(|| chars.next()) {
            Some(Some('u')) => {
                let digits: String = chars.by_ref().take(4).collect();
                u32::from_str_radix(&digits, 16).ok().and_then(char::from_u32)
            }
            Some(escaped) => escaped,
            None => Some(c),
        });
    }
    (name, plain)
}
