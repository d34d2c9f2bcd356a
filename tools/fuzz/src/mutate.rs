//! Random changes to an input, biased towards lengths and boundary values.

use fastrand::Rng;

/// Applies one to four mutations. Splices take their bytes from `valid`.
pub(crate) fn mutate(rng: &mut Rng, input: &mut Vec<u8>, valid: &[Vec<u8>]) {
    let count = if rng.bool() { 1 } else { rng.u8(2..=4) };
    for _ in 0..count {
        mutate_once(rng, input, valid);
    }
}

fn mutate_once(rng: &mut Rng, input: &mut Vec<u8>, valid: &[Vec<u8>]) {
    let at = rng.usize(..=input.len());
    let rest = input.len() - at;
    match rng.u8(..13) {
        0 | 1 if rest > 0 => input[at] ^= 1 << rng.u8(..8),
        2 if rest > 0 => input[at] = input[at].wrapping_add_signed(rng.i8(-4..=4)),
        3 if rest > 0 => input[at] = rng.u8(..),
        4..=6 => {
            let width = 1 << rng.u8(..4);
            let value = integer(rng, rest, 8 * width as u32);
            let mut bytes = value.to_le_bytes();
            if rng.u8(..4) == 0 {
                bytes[..width].reverse();
            }
            // Most fields of fixed width are aligned.
            let at = if rng.bool() { at - at % width.min(4) } else { at };
            input[at..].iter_mut().zip(&bytes[..width]).for_each(|(old, new)| *old = *new);
        }
        7 => {
            let old = input[at..].iter().position(|byte| *byte < 0x80).map_or(rest, |n| n + 1);
            let bits = if rng.bool() { 32 } else { 64 };
            input.splice(at..at + old, varint(integer(rng, rest, bits)));
        }
        8 => input.truncate(at),
        9 => drop(input.drain(at..at + span(rng, rest))),
        10 => {
            let copy = input[at..at + span(rng, rest)].repeat(rng.usize(1..=3));
            input.splice(at..at, copy);
        }
        11 => {
            let at = at + input[at..].iter().position(u8::is_ascii_digit).unwrap_or(0);
            let old = input[at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
            let bits = if rng.bool() { 32 } else { 64 };
            input.splice(at..at + old, integer(rng, rest, bits).to_string().into_bytes());
        }
        _ => {
            let other = &valid[rng.usize(..valid.len())];
            let other = &other[rng.usize(..=other.len())..];
            let part = &other[..span(rng, other.len())];
            let replaced = if rng.bool() { part.len().min(rest) } else { 0 };
            input.splice(at..at + replaced, part.iter().copied());
        }
    }
}

/// A length up to `max`, often a short one.
fn span(rng: &mut Rng, max: usize) -> usize {
    let max = if rng.bool() { max.min(4) } else { max };
    rng.usize(max.min(1)..=max)
}

/// A value near a boundary of an integer of `bits` bits, or near the `rest` of the input's length.
fn integer(rng: &mut Rng, rest: usize, bits: u32) -> u64 {
    let max = u64::MAX >> (64 - bits);
    let boundary = match rng.u8(..6) {
        0 => 0,
        1 => max,
        2 => max / 2 + 1,
        3 => 1 << rng.u32(..bits),
        4 => rest as u64,
        _ => rng.u64(..=max),
    };
    let distance = if rng.bool() { 0 } else { rng.i64(-8..=8) };
    boundary.wrapping_add_signed(distance) & max
}

/// The LEB128 encoding of `value`.
fn varint(mut value: u64) -> Vec<u8> {
    let mut out = Vec::new();
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
    out
}
