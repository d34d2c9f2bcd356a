//! `--config`: the library's `ConsumerSettings`, and the settings that a Rust program would have in its code.

use std::num::NonZeroU16;
use std::path::Path;
use std::time::Duration;

use procession::{ConsumerSettings, GroupKey};
use procession_core::production::{Role, parse_time_limit};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use toml::Spanned;
use toml::de::DeTable;

use super::log_name::LogName;
use crate::error::CliError;
use crate::key_format::KeyFormat;
use crate::text_file;

const FILE_BYTES_MAX: u64 = 16 << 20;
/// The keys of [`Config`] that `ConsumerSettings` must not get. The handlers apply `turn_timeout` themselves, to end a
/// command and to send the deadline of a request.
const OWN_KEYS: [&str; 21] = [
    "allow_split_groups",
    "concurrency",
    "controls",
    "keep_newest",
    "key_format",
    "on_exhausted",
    "on_permanent",
    "order",
    "ordering_header",
    "ordering_key",
    "ordering_payload",
    "park_retention",
    "park_when_full",
    "portable_headers",
    "progress_bytes_max",
    "progress_overflow",
    "record_headers",
    "tenant_separator",
    "turn_timeout",
    "unwrap_events",
    "workers",
];

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Config {
    #[serde(skip)]
    pub(super) settings: ConsumerSettings,
    /// Whether the file sets `start`.
    #[serde(skip)]
    pub(super) has_start: bool,
    /// Whether the file limits how often turns start.
    #[serde(skip)]
    pub(super) limits_turns: bool,
    pub(super) concurrency: Option<NonZeroU16>,
    pub(super) workers: Option<NonZeroU16>,
    /// `Duration::MAX` is "unlimited".
    #[serde(deserialize_with = "time_limit")]
    pub(super) turn_timeout: Option<Duration>,
    pub(super) on_exhausted: Option<PolicyName>,
    pub(super) on_permanent: Option<PolicyName>,
    pub(super) controls: Option<LogName>,
    pub(super) progress_overflow: Option<LogName>,
    #[serde(deserialize_with = "name")]
    pub(super) ordering_header: Option<String>,
    #[serde(deserialize_with = "name")]
    pub(super) tenant_separator: Option<String>,
    pub(super) record_headers: Option<Vec<String>>,
    pub(super) portable_headers: bool,
    pub(super) unwrap_events: bool,
    #[serde(deserialize_with = "key_format")]
    pub(super) key_format: Option<KeyFormat>,
    #[serde(deserialize_with = "key_format")]
    pub(super) ordering_key: Option<KeyFormat>,
    #[serde(deserialize_with = "pointer")]
    pub(super) ordering_payload: Option<KeyFormat>,
    pub(super) order: OrderName,
    /// Whether the file sets `absent_key = "fail"`.
    #[serde(skip)]
    pub(super) fails_absent_keys: bool,
    pub(super) allow_split_groups: bool,
    pub(super) keep_newest: bool,
    #[serde(deserialize_with = "retention")]
    pub(super) park_retention: Option<Duration>,
    pub(super) park_when_full: Option<LogName>,
    pub(super) progress_bytes_max: Option<usize>,
    /// Whether missing topics that are named with `beside_source` are created.
    #[serde(skip)]
    pub(super) creates_topics: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum OrderName {
    #[default]
    Key,
    Partition,
}

/// A `Policy` whose log is not open yet.
#[derive(Clone, Debug)]
pub(super) enum PolicyName {
    Stop,
    Block,
    Skip,
    Park(LogName),
    Cascade(LogName),
    DeadLetter(LogName),
}

impl PolicyName {
    pub(super) const fn park_log(&self) -> Option<&LogName> {
        match self {
            Self::Park(log) => Some(log),
            _ => None,
        }
    }
}

impl Config {
    pub(super) fn read(path: &Path) -> Result<Self, CliError> {
        let failed = |cause: String| format!("cannot read {}: {cause}", path.display());
        let text = text_file::read(path, FILE_BYTES_MAX).map_err(failed)?;
        Self::parse(&text).map_err(|error| failed(describe(&error, &text)).into())
    }

    /// Names the logs of `subscribe_for_production`, unless there is another policy, or an order that cannot park keys.
    pub(super) fn default_to_production(&mut self, subscription: &str) {
        if self.on_exhausted.is_some() || self.order != OrderName::Key {
            return;
        }
        let log = |role: Role| LogName::BesideSource(role.log_name(subscription));
        self.on_exhausted = Some(PolicyName::Park(log(Role::Parked)));
        self.controls.get_or_insert_with(|| log(Role::Controls));
        self.progress_overflow.get_or_insert_with(|| log(Role::Progress));
        self.creates_topics = true;
    }

    /// When the handler ends a request or a command.
    pub(super) fn timeout(&self) -> Option<Duration> {
        self.turn_timeout.filter(|limit| *limit != Duration::MAX)
    }

    /// The logs of its policies, its controls and its progress.
    pub(super) fn written_logs(&self) -> impl Iterator<Item = &LogName> {
        let letters =
            self.on_exhausted.iter().chain(&self.on_permanent).filter_map(|it| match it {
                PolicyName::Park(log) | PolicyName::Cascade(log) | PolicyName::DeadLetter(log) => {
                    Some(log)
                }
                PolicyName::Stop | PolicyName::Block | PolicyName::Skip => None,
            });
        letters.chain(&self.park_when_full).chain(&self.controls).chain(&self.progress_overflow)
    }

    /// Splits the parsed table, because `#[serde(flatten)]` loses both the line numbers and the unknown keys.
    fn parse(text: &str) -> Result<Self, toml::de::Error> {
        let table = DeTable::parse(text)?;
        let span = table.span();
        let (own, library): (DeTable<'_>, DeTable<'_>) = table
            .into_inner()
            .into_iter()
            .partition(|(key, _)| OWN_KEYS.contains(&&**key.get_ref()));
        let from = |table| toml::Deserializer::from(Spanned::new(span.clone(), table));
        let mut keys = library.keys().map(|key| key.get_ref());
        if let Some(key) = keys.find(|key| key.starts_with("tenant_"))
            && !own.contains_key("tenant_separator")
            && ConsumerSettings::deserialize(from(library.clone())).is_ok()
        {
            return Err(toml::de::Error::custom(format!("`{key}` needs `tenant_separator`")));
        }
        let has_start = library.contains_key("start");
        let limits =
            ["turns_per_second", "group_interval", "tenant_turns_per_second", "tenant_limits_of"];
        let limits_turns = limits.into_iter().any(|key| library.contains_key(key));
        let fails_absent_keys =
            library.get("absent_key").is_some_and(|it| it.get_ref().as_str() == Some("fail"));
        let settings = ConsumerSettings::deserialize(from(library))?;
        Ok(Self {
            settings,
            has_start,
            limits_turns,
            fails_absent_keys,
            ..Self::deserialize(from(own))?
        })
    }
}

/// The part of the key before the `tenant_separator`.
pub(super) fn tenant_of(key: &GroupKey, separator: &str) -> Option<GroupKey> {
    let key: &[u8] = key.as_ref();
    let end = key.windows(separator.len()).position(|it| it == separator.as_bytes())?;
    Some(GroupKey::from(key[..end].to_vec()))
}

/// Omits the text of the line and any URL, which may have a password.
fn describe(error: &toml::de::Error, text: &str) -> String {
    let parts = error.message().split_inclusive(['"', '`']);
    let is_secret = |part: &str| {
        part.contains("://") && part.contains(['@', '?']) && !part.starts_with("expected")
    };
    let mut message: String = parts.map(|it| if is_secret(it) { "…\"" } else { it }).collect();
    if message.starts_with("unknown field") && message.contains("`commit_every`") {
        for key in OWN_KEYS.map(|key| format!("`{key}`")) {
            if !message.contains(&key) {
                message = format!("{message}, {key}");
            }
        }
    }
    if message.contains("escape") {
        message.push_str("; write a Windows path in single quotes");
    }
    match error.span().and_then(|span| text.get(..span.start)) {
        Some(before) => format!("line {}: {message}", before.matches('\n').count() + 1),
        None => message,
    }
}

impl<'de> Deserialize<'de> for PolicyName {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let value = serde_json::Value::deserialize(from)?;
        let entry = value.as_object().filter(|it| it.len() == 1).and_then(|it| it.iter().next());
        let log = |log| LogName::deserialize(log).map_err(D::Error::custom);
        match (value.as_str(), entry.map(|(name, log)| (name.as_str(), log))) {
            (Some("stop"), _) => Ok(Self::Stop),
            (Some("block"), _) => Ok(Self::Block),
            (Some("skip"), _) => Ok(Self::Skip),
            (_, Some(("park", at))) => log(at).map(Self::Park),
            (_, Some(("cascade", at))) => log(at).map(Self::Cascade),
            (_, Some(("dead_letter", at))) => log(at).map(Self::DeadLetter),
            _ => Err(D::Error::custom(
                r#"expected "stop", "block", "skip", { park = "LOG" }, { cascade = "LOG" } or { dead_letter = "LOG" }"#,
            )),
        }
    }
}

fn retention<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
    super::retention(&String::deserialize(from)?).map(Some).map_err(D::Error::custom)
}

fn time_limit<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
    let limit = parse_time_limit(&String::deserialize(from)?);
    let invalid =
        || D::Error::custom(r#"expected a duration above zero, such as "250ms" or "30s""#);
    limit.filter(|it| !it.is_zero()).map(Some).ok_or_else(invalid)
}

fn name<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    let text = String::deserialize(from)?;
    match text.len() {
        1..=200 => Ok(Some(text)),
        _ => Err(D::Error::custom("expected 1 to 200 bytes")),
    }
}

fn key_format<'de, D: Deserializer<'de>>(from: D) -> Result<Option<KeyFormat>, D::Error> {
    String::deserialize(from)?.parse().map(Some).map_err(D::Error::custom)
}

fn pointer<'de, D: Deserializer<'de>>(from: D) -> Result<Option<KeyFormat>, D::Error> {
    format!("json:{}", String::deserialize(from)?).parse().map(Some).map_err(D::Error::custom)
}
