//! Keeps the digits of the numbers that an upgrade step passes on.
//!
//! A `Value` holds a decimal or a very large integer as an `f64`. The features of `serde_json` that prevent this would
//! change the whole program, so the original digits are put back into the step's result instead.
//!
//! Two numbers can round to the same `f64`, and the step can move them or write that value itself. So it runs again
//! with a distinct *tracer* in place of each rounded number, which shows where each has gone.

use std::collections::HashMap;
use std::ops::Range;

use serde_json::Value;

use crate::failure::BoxError;

/// The distance between tracers, in units of the last place. It exceeds the error of `serde_json`'s parser.
const TRACER_STEP: u64 = 16;

/// Runs `step` on the valid JSON text `old`.
pub(super) fn keep_numbers(
    old: &str,
    step: &dyn Fn(&str) -> Result<String, BoxError>,
) -> Result<String, BoxError> {
    let (new, rounded) = (step(old)?, Rounded::find(old));
    if rounded.tracers.is_empty()
        || !numbers(&new).any(|at| rounded.originals.contains_key(&new[at]))
    {
        return Ok(new);
    }
    let with_tracers =
        replace_numbers(old, |number| Ok(rounded.tracers.get(number).map(String::as_str)))?;
    // A step that takes a `u128` refuses a tracer, and one that compares numbers may answer in another shape.
    let traced = step(&with_tracers).ok();
    let traced =
        traced.as_deref().filter(|traced| numbers(traced).count() == numbers(&new).count());
    let mut traces = traced.map(|traced| numbers(traced).map(move |at| &traced[at]));
    replace_numbers(&new, |number| {
        let trace = traces.as_mut().and_then(Iterator::next);
        let Some(originals) = rounded.originals.get(number) else { return Ok(None) };
        match trace {
            Some(trace) => Ok(originals.get(trace).copied()),
            None if originals.len() == 1 => Ok(originals.values().next().copied()),
            None => Err("the step rounds several numbers to one; read them into a type that holds all their digits".into()),
        }
    })
}

/// The numbers of a text that do not pass through a `Value` unchanged.
#[derive(Default)]
struct Rounded<'a> {
    tracers: HashMap<&'a str, String>,
    /// By what a `Value` makes of the number, and then by what it makes of the number's tracer.
    originals: HashMap<String, HashMap<String, &'a str>>,
}

impl<'a> Rounded<'a> {
    fn find(json: &'a str) -> Self {
        let mut rounded = Self::default();
        for number in numbers(json).map(|at| &json[at]) {
            if let Ok(value) = number.parse::<Value>()
                && let Some(float) = value.as_f64().filter(|_| value.is_f64())
                && let written = value.to_string()
                && written != number
                && !rounded.tracers.contains_key(number)
            {
                let originals = rounded.originals.entry(written).or_default();
                let distance = TRACER_STEP * (originals.len() as u64 + 1);
                // Towards zero at the end of the range.
                let near = [float.to_bits() + distance, float.to_bits().wrapping_sub(distance)];
                let near = near.map(f64::from_bits).into_iter().find(|near| near.is_finite());
                let tracer = Value::from(near).to_string();
                let traced = tracer.parse::<Value>().unwrap_or_default();
                originals.insert(traced.to_string(), number);
                rounded.tracers.insert(number, tracer);
            }
        }
        rounded
    }
}

fn replace_numbers<'a>(
    json: &str,
    mut replacement: impl FnMut(&str) -> Result<Option<&'a str>, BoxError>,
) -> Result<String, BoxError> {
    let mut result = String::with_capacity(json.len());
    let mut copied = 0;
    for at in numbers(json) {
        if let Some(number) = replacement(&json[at.clone()])? {
            result.push_str(&json[copied..at.start]);
            result.push_str(number);
            copied = at.end;
        }
    }
    result.push_str(&json[copied..]);
    Ok(result)
}

/// Where the numbers of a valid JSON text are.
fn numbers(json: &str) -> impl Iterator<Item = Range<usize>> {
    let mut bytes = json.bytes().enumerate().peekable();
    let mut is_in_string = false;
    std::iter::from_fn(move || {
        loop {
            match bytes.next()? {
                (_, b'"') => is_in_string = !is_in_string,
                (_, b'\\') => _ = bytes.next(),
                (start, b'-' | b'0'..=b'9') if !is_in_string => {
                    while bytes.next_if(|(_, byte)| b"0123456789.eE+-".contains(byte)).is_some() {}
                    return Some(start..bytes.peek().map_or(json.len(), |(end, _)| *end));
                }
                _ => {}
            }
        }
    })
}
