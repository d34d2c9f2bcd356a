//! Retention rules as a line of text, which one process leaves for another.
//!
//! The line is `retention`, the bytes, the age in ms, 1 if unfinished records are removed too, and the expiry in ms.
//! An absent value is `-`.

use std::time::Duration;

use super::policy::RetentionRules;

impl RetentionRules {
    pub(crate) fn to_line(self) -> String {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let values = [
            self.bytes,
            self.age.map(millis),
            self.unfinished.then_some(1),
            self.expire.map(millis),
        ];
        let words = values.map(|value| value.map_or_else(|| "-".to_owned(), |it| it.to_string()));
        format!("retention {}\n", words.join(" "))
    }

    /// `None` unless the line is complete.
    pub(crate) fn from_line(line: &str) -> Option<Self> {
        let words = line.strip_prefix("retention ")?.strip_suffix('\n')?.split(' ');
        let value = |word: &str| if word == "-" { Some(None) } else { word.parse().ok().map(Some) };
        let values: Vec<Option<u64>> = words.map(value).collect::<Option<_>>()?;
        let [bytes, age, unfinished, expire] = values[..] else { return None };
        let (age, expire) = (age.map(Duration::from_millis), expire.map(Duration::from_millis));
        Some(Self { bytes, age, unfinished: unfinished == Some(1), expire })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_is_stable_and_a_part_of_it_is_no_rule() {
        let expire = Some(Duration::from_secs(2));
        let rules = RetentionRules { bytes: Some(1024), age: None, unfinished: true, expire };
        let line = "retention 1024 - 1 2000\n";
        assert_eq!((&*rules.to_line(), RetentionRules::from_line(line)), (line, Some(rules)));
        assert!((0..line.len()).all(|end| RetentionRules::from_line(&line[..end]).is_none()));
    }
}
