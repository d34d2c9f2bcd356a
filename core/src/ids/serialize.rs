//! Serializes the identifiers that appear in reports.

use std::fmt::Write;

use serde::{Serialize, Serializer};

use super::key::GroupKey;
use super::numbers::{Offset, Partition};

impl Serialize for Offset {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u64(self.get())
    }
}

impl Serialize for Partition {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u32(self.get())
    }
}

/// A string if the key is valid UTF-8, and `{"hex": "…"}` otherwise.
impl Serialize for GroupKey {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if let Some(text) = self.as_str() {
            return serializer.serialize_str(text);
        }
        let mut hex = String::new();
        self.as_bytes().iter().for_each(|byte| _ = write!(hex, "{byte:02x}"));
        serializer.collect_map([("hex", hex)])
    }
}
