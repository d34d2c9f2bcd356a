//! Parses and formats sizes such as `50GiB`.

/// From the largest to the smallest.
const UNITS: [(&str, u64); 9] = [
    ("TiB", 1 << 40),
    ("TB", 1_000_000_000_000),
    ("GiB", 1 << 30),
    ("GB", 1_000_000_000),
    ("MiB", 1 << 20),
    ("MB", 1_000_000),
    ("KiB", 1 << 10),
    ("kB", 1000),
    ("B", 1),
];

/// A whole number above 0. Without a unit, it is in bytes.
pub(crate) fn parse(text: &str) -> Option<u64> {
    let (number, unit) = text.find(char::is_alphabetic).map_or((text, "B"), |at| text.split_at(at));
    let unit = UNITS.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit));
    let bytes = unit.and_then(|(_, factor)| factor.checked_mul(number.trim().parse().ok()?));
    bytes.filter(|it| *it > 0)
}

pub(crate) fn format(bytes: u64) -> String {
    let (unit, factor) =
        UNITS.into_iter().find(|(_, it)| bytes.is_multiple_of(*it)).unwrap_or(("B", 1));
    format!("{}{unit}", bytes / factor)
}
