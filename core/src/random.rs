//! Random numbers for identities and hash seeds.

/// A number from the operating system.
///
/// # Panics
/// If the operating system has no source of randomness. The hash maps of `std` panic then too.
#[must_use]
pub fn random_u64() -> u64 {
    getrandom::u64().expect("the operating system has random numbers")
}
