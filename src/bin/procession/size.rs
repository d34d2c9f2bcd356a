//! Parses and formats sizes such as `50GiB`.

use bytesize::{ParseOptions, Unit};

/// From the largest to the smallest.
const UNITS: [Unit; 8] = {
    use Unit::*;
    [TebiByte, TeraByte, GibiByte, GigaByte, MebiByte, MegaByte, KibiByte, KiloByte]
};

/// A size above 0. Without a unit, it is in bytes. `5G` is refused, because tools disagree on its factor.
pub(crate) fn parse(text: &str) -> Option<u64> {
    let bytes = ParseOptions::default().reject_short_units().parse(text).ok()?.as_u64();
    // An overflow saturates.
    (1..u64::MAX).contains(&bytes).then_some(bytes)
}

/// Exact, unlike the `Display` of `ByteSize`, so that a limit is shown as it was given.
pub(crate) fn format(bytes: u64) -> String {
    let unit = UNITS.into_iter().find(|unit| bytes.is_multiple_of(unit.bytes()));
    let unit = unit.unwrap_or(Unit::Byte);
    format!("{}{}", bytes / unit.bytes(), unit.symbol())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_unit_has_its_factor_and_is_printed_as_given() {
        for (text, bytes) in [
            ("7B", 7),
            ("500kB", 500_000),
            ("3KiB", 3 << 10),
            ("500MB", 500_000_000),
            ("1MiB", 1 << 20),
            ("2GB", 2_000_000_000),
            ("50GiB", 50 << 30),
            ("3TB", 3_000_000_000_000),
            ("3TiB", 3 << 40),
        ] {
            assert_eq!((parse(text), parse(&text.to_lowercase())), (Some(bytes), Some(bytes)));
            assert_eq!(format(bytes), text);
        }
        assert_eq!((parse("65536"), parse("1.5 GB")), (Some(65536), Some(1_500_000_000)));
        for wrong in ["", "0", "0.1B", "-1", "1,5GB", "5G", "5d", "99999999999TB"] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
