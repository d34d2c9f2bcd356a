//! Converts the properties of Kafka's Java clients to those of librdkafka.
//!
//! Only names that are known to be harmless are left unused. An unknown one may be a misspelt `security.protocol`, so
//! it goes to librdkafka, which refuses it. No error repeats a value.

use std::collections::BTreeMap;

use super::jaas::{self, Login};
use super::properties::{ClientArgs, SECRETS, sets_secret};

const RENAMED: [(&str, &str); 4] = [
    ("fetch.max.wait.ms", "fetch.wait.max.ms"),
    ("max.request.size", "message.max.bytes"),
    ("send.buffer.bytes", "socket.send.buffer.bytes"),
    ("receive.buffer.bytes", "socket.receive.buffer.bytes"),
];
/// Prefixes of the properties that are ignored, because they affect neither security nor which records are read.
const UNUSED: &[&str] = &[
    // Serializers and schema registries.
    "key.",
    "value.",
    "schema.",
    "basic.auth.",
    "bearer.auth.",
    "auto.register.schemas",
    "use.latest.",
    "use.schema.",
    "latest.compatibility.",
    "normalize.schemas",
    "specific.",
    "avro.",
    "json.",
    "apicurio.",
    "spring.",
    // Monitoring and frameworks.
    "application.id",
    "config.providers",
    "confluent.monitoring.",
    "interceptor.classes",
    "metric.reporters",
    "metrics.",
    "auto.include.jmx.reporter",
    "statistics.interval.ms",
    // Tuning.
    "buffer.memory",
    "compression.gzip.",
    "compression.lz4.",
    "compression.zstd.",
    "default.api.timeout.ms",
    "exclude.internal.topics",
    "max.block.ms",
    "max.poll.records",
    "metadata.max.idle.ms",
    "partitioner.adaptive.",
    "partitioner.availability.",
    "queue.buffering.max.messages",
    "queue.buffering.max.kbytes",
    "sasl.kerberos.ticket.",
    "sasl.login.connect.",
    "sasl.login.read.",
    "sasl.login.refresh.",
    "sasl.login.retry.",
    "socket.connection.setup.timeout.max.ms",
    // Only the password is ignored. The trust store's other properties are converted or refused.
    "ssl.truststore.password",
];
/// Prefixes of the properties that tell a Java client how to get an OAuth token.
const OF_TOKENS: [&str; 3] = ["sasl.login.", "sasl.client.callback.", "sasl.oauthbearer."];
/// librdkafka has no setting for the TLS version, but versions before 1.2 have none of these ciphers.
const TLS_1_2_CIPHERS: &str = "ECDHE+AESGCM:ECDHE+CHACHA20:DHE+AESGCM";
const OAUTH: &str =
    "it configures Java's login; for tokens, pass --oauth-command, and otherwise remove it";
const PARTITIONER: &str = "use `partitioner` with murmur2_random (Java), consistent_random (librdkafka) or fnv1a_random (Sarama)";
const ASSIGNOR: &str = "use `group.protocol=consumer` without an assignor, or `group.protocol=classic` with cooperative-sticky, range or roundrobin";

/// The properties of a command, sorted by what becomes of them.
#[derive(Default)]
pub(super) struct Converted {
    /// For librdkafka. The last value of a name applies.
    pub(super) properties: Vec<(String, String)>,
    /// `bootstrap.servers`, if it includes the URL's brokers.
    pub(super) brokers: Option<String>,
    pub(super) token_extensions: BTreeMap<String, String>,
    pub(super) unused: Vec<String>,
    pub(super) refused: Vec<String>,
}

impl Converted {
    /// The last value of a property, in lower case.
    pub(super) fn get(&self, name: &str) -> Option<String> {
        last(&self.properties, name)
    }

    fn set(&mut self, name: &str, value: &str) {
        self.properties.push((name.to_owned(), value.to_owned()));
    }
}

/// `given` has the properties of the file, and then those of `-X`.
pub(super) fn convert(given: &[(String, String)], brokers: &str, client: &ClientArgs) -> Converted {
    let mut converter = Converter { given, brokers, client, out: Converted::default() };
    let newest: BTreeMap<_, _> = given.iter().map(|(name, _)| name).zip(0..).collect();
    for ((name, value), at) in given.iter().zip(0..) {
        if newest[name] == at
            && let Err(advice) =
                converter.check_security(name, value).and_then(|()| converter.add(name, value))
        {
            converter.out.refused.push(format!("`{name}`: {advice}"));
        }
    }
    converter.out
}

/// Advice for a refused property, where the library's own error would name a Rust method.
pub(super) fn advice(name: &str) -> Option<&'static str> {
    match name.trim_start_matches("topic.") {
        "partitioner" => Some(PARTITIONER),
        "group.protocol" | "partition.assignment.strategy" => Some(ASSIGNOR),
        "group.id" => Some("remove it, and pass the group id as --subscription"),
        "transactional.id" => Some("remove it, because the CLI uses no transactions"),
        _ => None,
    }
}

struct Converter<'a> {
    given: &'a [(String, String)],
    brokers: &'a str,
    client: &'a ClientArgs,
    out: Converted,
}

impl Converter<'_> {
    /// Refuses a property that asks for TLS or a login in a way that has no effect, unless that is used anyway.
    fn check_security(&self, name: &str, value: &str) -> Result<(), &'static str> {
        let (asked, given) = (protocols_in(name, value), self.get("security.protocol"));
        let default = if self.client.oauth_command.is_some() { "sasl_ssl" } else { "plaintext" };
        let used = given.as_deref().unwrap_or(default);
        let asks = |part: &str| asked.iter().any(|it| it.contains(part));
        let needs = |part: &str| asks(part) || used.contains(part);
        if ["sasl", "ssl"].iter().all(|part| !asks(part) || used.contains(part)) {
            return Ok(());
        }
        Err(match (needs("sasl"), needs("ssl")) {
            (true, true) => {
                "the security that it asks for would not be used; set `security.protocol=SASL_SSL`, or remove it"
            }
            (true, false) => {
                "the login that it asks for would not be used; set `security.protocol=SASL_PLAINTEXT`, or remove it"
            }
            (false, _) => {
                "it asks for TLS, which would not be used; set `security.protocol=SSL`, or remove it"
            }
        })
    }

    fn add(&mut self, name: &str, value: &str) -> Result<(), &'static str> {
        // librdkafka quotes a refused value in its error, which would print the secret.
        if sets_secret(value) && !SECRETS.iter().any(|it| name.ends_with(it))
            || value.contains("security.protocol")
        {
            return Err(
                "its value contains another property; give each its own line or its own -X",
            );
        }
        if self.is_unused(name) {
            self.out.unused.push(name.to_owned());
            return Ok(());
        }
        if value.contains("${") && self.get("config.providers").is_some() {
            return Err("`config.providers` exist only in Java; write the value itself");
        }
        if let Some((_, new)) = RENAMED.iter().find(|(old, _)| *old == name) {
            // The operating system's default is -1 in Java, and 0 in librdkafka.
            self.out.set(new, if value == "-1" { "0" } else { value });
            return Ok(());
        }
        match (name.trim_start_matches("topic."), value.to_ascii_lowercase().as_str()) {
            ("bootstrap.servers" | "metadata.broker.list", _) => self.add_brokers(name, value),
            ("auto.offset.reset", "earliest" | "smallest" | "beginning" | "none" | "error")
            | ("partitioner.ignore.keys", "false") => {}
            ("auto.offset.reset", _) => {
                return Err(
                    "a new subscription starts at the earliest record; set `start = \"latest\"` or `start = \
                     \"earliest\"` in the file of --config",
                );
            }
            ("partitioner.class", class) if class.ends_with(".internals.defaultpartitioner") => {}
            ("partitioner.class" | "partitioner.ignore.keys", _) => return Err(PARTITIONER),
            ("partition.assignment.strategy", _) => self.out.set(name, &assignors(value)),
            ("sasl.jaas.config", _) => self.add_login(value)?,
            (
                "sasl.login.class"
                | "sasl.login.callback.handler.class"
                | "sasl.client.callback.handler.class",
                _,
            ) => return Err(OAUTH),
            _ if name.starts_with("ssl.") => self.add_tls(name, value)?,
            _ => self.out.set(name, value),
        }
        Ok(())
    }

    fn is_unused(&self, name: &str) -> bool {
        let is_among = |starts: &[&str]| starts.iter().any(|it| name.starts_with(it));
        match name.trim_start_matches("topic.") {
            // A file may serve other programs too, but `-X` is meant for this one.
            "group.id" | "enable.auto.commit" => last(&self.client.set, name).is_none(),
            "auto.offset.reset" => !self.client.starts_at_earliest,
            "ssl.truststore.location" => self.get("ssl.ca.location").is_some(),
            _ => is_among(UNUSED) || self.client.oauth_command.is_some() && is_among(&OF_TOKENS),
        }
    }

    /// Uses the listed brokers only if they include those of the URL, which decides which cluster is meant.
    fn add_brokers(&mut self, name: &str, value: &str) {
        let listed: Vec<_> =
            value.split(',').filter_map(|it| it.trim().rsplit("://").next()).collect();
        if self.brokers.split(',').all(|it| listed.contains(&it.trim())) {
            self.out.brokers = Some(listed.join(","));
        } else {
            self.out.unused.push(name.to_owned());
        }
    }

    fn add_login(&mut self, config: &str) -> Result<(), &'static str> {
        match jaas::parse(config)? {
            Login::Token(_) if self.client.oauth_command.is_none() => return Err(OAUTH),
            Login::Token(extensions) => self.out.token_extensions = extensions,
            Login::Password { user, password } => {
                if self.protocol_has("sasl")
                    && self.get("sasl.mechanism").or_else(|| self.get("sasl.mechanisms")).is_none()
                {
                    return Err(
                        "it has no mechanism; set `sasl.mechanism` to PLAIN for PlainLoginModule, or to \
                         SCRAM-SHA-256 or SCRAM-SHA-512 for ScramLoginModule",
                    );
                }
                self.out.set("sasl.username", &user);
                self.out.set("sasl.password", &password);
            }
        }
        Ok(())
    }

    fn add_tls(&mut self, name: &str, value: &str) -> Result<(), &'static str> {
        let is_pem = |name| self.get(name).as_deref() == Some("pem");
        match (name, value.to_ascii_lowercase().as_str()) {
            ("ssl.endpoint.identification.algorithm", "") => self.out.set(name, "none"),
            ("ssl.truststore.type", "pem" | "jks" | "pkcs12")
            | ("ssl.keystore.type", "pem" | "pkcs12")
            | ("ssl.keymanager.algorithm" | "ssl.trustmanager.algorithm", "pkix" | "sunx509") => {}
            ("ssl.truststore.location", path)
                if is_pem("ssl.truststore.type")
                    || matches!(path.rsplit('.').next(), Some("pem" | "crt")) =>
            {
                self.out.set("ssl.ca.location", value);
            }
            ("ssl.truststore.location" | "ssl.truststore.type", _) => {
                return Err(
                    "only a PEM trust store can be read; save the output of `keytool -list -rfc -keystore FILE`, \
                     and set `ssl.ca.location` to that file",
                );
            }
            ("ssl.truststore.certificates", _) => self.out.set("ssl.ca.pem", &pem(value)),
            ("ssl.keystore.type", _) => {
                return Err(
                    "only PEM and PKCS12 can be read; convert the store with `keytool -importkeystore \
                     -deststoretype PKCS12`",
                );
            }
            ("ssl.keystore.location", _) if is_pem("ssl.keystore.type") => {
                self.out.set("ssl.certificate.location", value);
                self.out.set("ssl.key.location", value);
            }
            ("ssl.keystore.key", _) => self.out.set("ssl.key.pem", &pem(value)),
            ("ssl.keystore.certificate.chain", _) => {
                self.out.set("ssl.certificate.pem", &pem(value));
            }
            // Java falls back from 1.3 to 1.2, unless `ssl.enabled.protocols` lacks that.
            ("ssl.protocol", "tls" | "tlsv1.2" | "tlsv1.3") => self.require_tls_1_2(),
            ("ssl.enabled.protocols", list) if list.contains("tlsv1.2") => self.require_tls_1_2(),
            ("ssl.protocol" | "ssl.enabled.protocols", _) => {
                return Err(
                    "the CLI accepts TLS 1.2 and 1.3; for other limits, remove it, and set MinProtocol in OpenSSL's \
                     configuration",
                );
            }
            ("ssl.cipher.suites", list) if list.starts_with("tls_") => {
                return Err("use OpenSSL's names, which `openssl ciphers -stdname` lists");
            }
            _ => self.out.set(name, value),
        }
        Ok(())
    }

    fn require_tls_1_2(&mut self) {
        let has_tls = self.protocol_has("ssl") || self.client.oauth_command.is_some();
        if has_tls && self.get("ssl.cipher.suites").is_none() {
            self.out.set("ssl.cipher.suites", TLS_1_2_CIPHERS);
        }
    }

    fn protocol_has(&self, part: &str) -> bool {
        self.get("security.protocol").is_some_and(|it| it.contains(part))
    }

    fn get(&self, name: &str) -> Option<String> {
        last(self.given, name)
    }
}

/// The security protocols, in lower case, that a property of Spring or the schemes in a list of brokers name.
fn protocols_in(name: &str, value: &str) -> Vec<String> {
    // Spring ignores case and dashes.
    let name = name.to_ascii_lowercase().replace(['.', '-', '_'], "");
    let value = value.to_ascii_lowercase();
    // Schema registries and interceptors have their own connections.
    let is_spring = name.starts_with("spring")
        && name.contains("kafka")
        && !["schemaregistry", "interceptor"].iter().any(|it| name.contains(it));
    if is_spring && name.ends_with("securityprotocol") {
        return vec![value];
    }
    let lists_brokers =
        matches!(name.trim_start_matches("topic"), "bootstrapservers" | "metadatabrokerlist")
            || is_spring && (name.ends_with("bootstrapservers") || name.ends_with("brokers"));
    let schemes = value.split(',').filter_map(|it| Some(it.split_once("://")?.0.trim()));
    // Any other scheme is the name of a listener.
    let protocols = schemes.filter(|it| matches!(*it, "ssl" | "sasl_ssl" | "sasl_plaintext"));
    if lists_brokers { protocols.map(str::to_owned).collect() } else { Vec::new() }
}

/// The value that applies, in lower case.
fn last(properties: &[(String, String)], name: &str) -> Option<String> {
    let (_, value) = properties.iter().rfind(|(it, _)| it.trim_start_matches("topic.") == name)?;
    Some(value.to_ascii_lowercase())
}

/// Restores the line ends that OpenSSL needs, and that a continued line has lost.
fn pem(text: &str) -> String {
    let mut lines = Vec::new();
    for (index, part) in text.split("-----").enumerate() {
        if index % 2 == 1 {
            lines.push(format!("-----{part}-----"));
        } else {
            let digits: Vec<_> = part.chars().filter(|c| !c.is_whitespace()).collect();
            lines.extend(digits.chunks(64).map(String::from_iter));
        }
    }
    lines.join("\n") + "\n"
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
