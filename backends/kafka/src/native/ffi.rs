//! Conversions between C and Rust values.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::slice;
use std::time::Duration;

use rdkafka::bindings::rd_kafka_t;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::error::RDKafkaErrorCode as Code;

use crate::support::logging;

pub(super) fn millis(timeout: Duration) -> i32 {
    i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX)
}

/// # Safety
/// If `count` is positive, that many elements are valid at `first` for as long as `'a`.
pub(super) unsafe fn array<'a, T>(first: *const T, count: impl TryInto<usize>) -> &'a [T] {
    match count.try_into() {
        // SAFETY: guaranteed by the caller.
        Ok(count @ 1..) => unsafe { slice::from_raw_parts(first, count) },
        _ => &[],
    }
}

/// # Safety
/// `data` is null, or `length` bytes are valid for as long as `'a`.
pub(super) unsafe fn lent<'a>(data: *const c_void, length: usize) -> Option<&'a [u8]> {
    // SAFETY: guaranteed by the caller.
    (!data.is_null()).then(|| unsafe { slice::from_raw_parts(data.cast(), length) })
}

pub(super) fn result(code: impl Into<Code>) -> Result<(), Code> {
    match code.into() {
        Code::NoError => Ok(()),
        code => Err(code),
    }
}

/// # Safety
/// `string` is null or is NUL-terminated.
pub(super) unsafe fn text(string: *const c_char) -> String {
    if string.is_null() {
        return String::new();
    }
    // SAFETY: guaranteed by the caller.
    unsafe { CStr::from_ptr(string) }.to_string_lossy().trim().to_owned()
}

/// The log callback of every client.
pub(super) unsafe extern "C" fn logged(
    _client: *const rd_kafka_t,
    level: c_int,
    facility: *const c_char,
    line: *const c_char,
) {
    // SAFETY: librdkafka provides NUL-terminated strings.
    unsafe { logging::log(log_level(level), &text(facility), &text(line)) }
}

/// Converts a syslog level.
const fn log_level(level: i32) -> RDKafkaLogLevel {
    match level {
        ..=3 => RDKafkaLogLevel::Error,
        4 => RDKafkaLogLevel::Warning,
        5 | 6 => RDKafkaLogLevel::Info,
        _ => RDKafkaLogLevel::Debug,
    }
}
