//! Converts between the bytes of a key and the text by which people know it.

use std::fmt;
use std::str::FromStr;

use serde_json::Value;

use crate::json_pointer;

/// An extractor is named after its format, and a name has at most 255 bytes.
const POINTER_BYTES_MAX: usize = 200;
const NAMES: [(&str, KeyFormat); 5] = [
    ("int", KeyFormat::Int),
    ("long", KeyFormat::Long),
    ("uuid", KeyFormat::Uuid),
    ("avro-string", KeyFormat::AvroString),
    ("avro-long", KeyFormat::AvroLong),
];

/// Ordering keys are stored, so the name of a format and its results must never change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum KeyFormat {
    Int,
    Long,
    Uuid,
    AvroString,
    AvroLong,
    /// With a JSON pointer (RFC 6901).
    Json(String),
}

impl KeyFormat {
    /// `None` if the bytes do not fit.
    pub(crate) fn decode(&self, bytes: &[u8]) -> Option<String> {
        match self {
            Self::Int => Some(i32::from_be_bytes(bytes.try_into().ok()?).to_string()),
            Self::Long => Some(i64::from_be_bytes(bytes.try_into().ok()?).to_string()),
            Self::Uuid => Some(uuid::Uuid::from_slice(bytes).ok()?.to_string()),
            Self::AvroString => {
                let (length, rest) = avro_long(unframed(bytes)?)?;
                let text = str::from_utf8(rest).ok()?;
                (usize::try_from(length) == Ok(text.len())).then(|| text.to_owned())
            }
            Self::AvroLong => {
                let (number, rest) = avro_long(unframed(bytes)?)?;
                rest.is_empty().then(|| number.to_string())
            }
            Self::Json(pointer) => {
                json_text(&json_pointer::find(unframed(bytes).unwrap_or(bytes), pointer)?)
            }
        }
    }

    /// Whether the text determines the bytes. The other formats leave out a schema or its id.
    pub(crate) const fn is_reversible(&self) -> bool {
        matches!(self, Self::Int | Self::Long | Self::Uuid)
    }

    /// `None` if the text does not fit, or the format is not reversible.
    pub(crate) fn encode(&self, text: &str) -> Option<Vec<u8>> {
        match self {
            Self::Int => Some(text.parse::<i32>().ok()?.to_be_bytes().into()),
            Self::Long => Some(text.parse::<i64>().ok()?.to_be_bytes().into()),
            Self::Uuid => Some(text.parse::<uuid::fmt::Hyphenated>().ok()?.into_uuid().into()),
            Self::AvroString | Self::AvroLong | Self::Json(_) => None,
        }
    }
}

impl FromStr for KeyFormat {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.strip_prefix("json:") {
            Some(pointer) if pointer.len() > POINTER_BYTES_MAX => {
                Err("expected a JSON pointer of at most 200 bytes")
            }
            Some(pointer) if pointer.is_empty() || pointer.starts_with('/') => {
                Ok(Self::Json(pointer.to_owned()))
            }
            Some(_) => Err("expected a JSON pointer with a slash before each name, such as /payload/id"),
            None => NAMES.into_iter().find(|(name, _)| *name == text).map(|(_, it)| it).ok_or(
                "expected int, long, uuid, avro-string, avro-long, or json: and a pointer, such as json:/payload/id",
            ),
        }
    }
}

impl fmt::Display for KeyFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Json(pointer) => write!(f, "json:{pointer}"),
            _ => f.write_str(NAMES.iter().find(|(_, it)| it == self).map_or("", |(name, _)| name)),
        }
    }
}

/// What follows the zero byte and the schema id of a schema registry.
fn unframed(bytes: &[u8]) -> Option<&[u8]> {
    bytes.strip_prefix(&[0])?.get(4..)
}

/// A zigzag varint, and the bytes after it.
fn avro_long(bytes: &[u8]) -> Option<(i64, &[u8])> {
    let (digits, rest) = bytes.split_at(bytes.iter().take(10).position(|byte| *byte < 0x80)? + 1);
    let zigzag = digits.iter().rev().fold(0, |sum, byte| sum << 7 | u128::from(byte & 0x7f));
    let zigzag = u64::try_from(zigzag).ok()?;
    Some(((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed(), rest))
}

/// An object, such as a primary key, stands for its values in the order of their names.
fn json_text(value: &Value) -> Option<String> {
    let scalar = |value: &Value| match value {
        Value::String(text) => Some(text.clone()),
        // A float has many spellings, and has lost digits of a long id.
        Value::Number(number) if !number.is_f64() => Some(number.to_string()),
        Value::Bool(flag) => Some(flag.to_string()),
        _ => None,
    };
    let Some(fields) = value.as_object().filter(|it| !it.is_empty()) else { return scalar(value) };
    let mut fields = Vec::from_iter(fields);
    fields.sort_by_key(|(name, _)| *name);
    let values: Option<Vec<_>> = fields.into_iter().map(|(_, value)| scalar(value)).collect();
    Some(values?.join(","))
}
