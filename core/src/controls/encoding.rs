//! The stored form of a control: a name and a value, both printable ASCII.
//!
//! | Name | Value |
//! |---|---|
//! | `key NAME`, `tenant NAME` | `paused` |
//! | `limits NAME` | `FIELD=NUMBER` for each limit that is set, separated by spaces |
//!
//! In `NAME`, a space, `%` and each byte that is not printable ASCII are written as `%XX`.

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};

use super::Control;
use crate::executor::TenantLimits;
use crate::types::{GroupKey, LogUuid};

const PAUSED: &str = "paused";

/// The name and the value. A control that removes another has no value.
pub(crate) fn encode(control: &Control) -> (String, Option<String>) {
    let (kind, value) = match control {
        Control::PauseGroup(_) => ("key", Some(PAUSED.to_owned())),
        Control::ResumeGroup(_) => ("key", None),
        Control::PauseTenant(_) => ("tenant", Some(PAUSED.to_owned())),
        Control::ResumeTenant(_) => ("tenant", None),
        Control::LimitTenant(_, limits) => {
            ("limits", Some(limits.to_stored()).filter(|it| !it.is_empty()))
        }
    };
    (format!("{kind} {}", escape(control.name().as_ref())), value)
}

/// `None` for anything that this release does not write.
pub(crate) fn decode(name: &str, value: &str) -> Option<Control> {
    let (kind, subject) = name.split_once(' ')?;
    let subject = GroupKey::from(unescape(subject)?);
    let control = match kind {
        "key" => Control::PauseGroup(subject),
        "tenant" => Control::PauseTenant(subject),
        "limits" => {
            let limits = TenantLimits::from_stored(value).filter(|it| it.refusal().is_none())?;
            Control::LimitTenant(subject, limits)
        }
        _ => return None,
    };
    let (own_name, own_value) = encode(&control);
    (own_name == name && own_value.as_deref() == Some(value)).then_some(control)
}

/// The source log in the name of a commit's [copy](super::CommitCopies), which shares the log of the controls.
pub(super) fn copied_log(name: &str) -> Option<LogUuid> {
    u128::from_str_radix(name.split(' ').nth(1)?, 16).ok().map(LogUuid::from_u128)
}

pub(super) fn escape(bytes: &[u8]) -> String {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'%');
    percent_encode(bytes, ESCAPED).to_string()
}

/// Returns `None` for a text that [`escape`] has not written.
pub(super) fn unescape(text: &str) -> Option<Vec<u8>> {
    let bytes: Vec<u8> = percent_decode_str(text).collect();
    (escape(&bytes) == text).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_stable() {
        let limits = TenantLimits::new().weight(3).concurrency(5).turns_per_second(100).burst(7);
        let slow =
            TenantLimits::new().turns_per(1, std::time::Duration::from_secs(60)).shared(true);
        for (control, name, value) in [
            (Control::PauseGroup(b"a b%\n\xff".to_vec().into()), "key a%20b%25%0A%FF", "paused"),
            (Control::PauseTenant("".into()), "tenant ", "paused"),
            (
                Control::LimitTenant("acme".into(), limits),
                "limits acme",
                "weight=3 concurrency=5 turns_per_second=100 burst=7",
            ),
            (
                Control::LimitTenant("acme".into(), slow),
                "limits acme",
                "turns_per_second=0.016666666 shared=true",
            ),
        ] {
            assert_eq!(encode(&control), (name.to_owned(), Some(value.to_owned())));
            assert_eq!(encode(&control.removal()), (name.to_owned(), None));
            assert_eq!(decode(name, value), Some(control));
        }
    }

    #[test]
    fn unknown_kinds_values_and_limits_are_not_decoded() {
        for (name, value) in [
            ("partition 3", "paused"),
            ("tenant acme", "paused until=5"),
            ("tenant a%2", "paused"),
            ("tenant", "paused"),
            ("limits acme", "weight=3 bytes_per_second=9"),
            ("limits acme", "weight=0"),
            ("limits acme", ""),
        ] {
            assert_eq!(decode(name, value), None, "{name}: {value}");
        }
    }
}
