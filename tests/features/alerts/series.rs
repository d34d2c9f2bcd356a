//! Collects scrapes, and has `promtool test rules` check the alerts that they fire. Times are in seconds.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::process::Command;

use super::incident::{MINUTE, START};

pub(super) const SCRAPE_EVERY: f64 = 15.0;
const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../ops/alerts.yml");
const CRITICAL: &str = r#"ALERTS{alertstate="firing", severity="critical"}"#;

pub(super) struct Series {
    name: String,
    /// When the incident ends.
    end: f64,
    last_scrape: f64,
    /// The values of each series, by the number of the scrape.
    values: BTreeMap<String, BTreeMap<usize, String>>,
}

/// A query that must have no result at a time.
struct Forbidden {
    query: String,
    at: f64,
}

impl Series {
    pub(super) fn new(name: &str, end: f64, last_scrape: f64) -> Self {
        Self { name: name.to_owned(), end, last_scrape, values: BTreeMap::new() }
    }

    /// Adds the text of a scrape, with the labels that Prometheus gives a target.
    pub(super) fn add(&mut self, instance: &str, at: f64, text: &str) {
        let target = format!(r#"{{job="consumers",namespace="shop",instance="{instance}","#);
        for line in text.lines().filter(|it| !it.is_empty() && !it.starts_with('#')) {
            let (series, value) = line.rsplit_once(' ').unwrap();
            let values = self.values.entry(series.replacen('{', &target, 1)).or_default();
            values.insert((at / SCRAPE_EVERY) as usize, value.to_owned());
        }
    }

    #[track_caller]
    pub(super) fn is_silent(&self) {
        self.check("silent", &[self.ever(r#"ALERTS{alertstate="firing"}"#)]);
    }

    /// This warning fires at some time, and no critical alert ever does.
    #[track_caller]
    pub(super) fn warns(&self, name: &str) {
        let warning = self.ever(&format!(r#"ALERTS{{alertstate="firing", alertname="{name}"}}"#));
        let missing = Forbidden { query: format!("absent({})", warning.query), ..warning };
        self.check("warns", &[self.ever(CRITICAL), missing]);
    }

    /// Only one critical series ever fires. It does so once, from at most `minutes` into the incident until its end.
    #[track_caller]
    pub(super) fn pages_once_after(&self, minutes: u32) {
        let all = self.ever(CRITICAL).query;
        let several = format!("{all} and on () count({all}) > 1");
        let lasts = self.end - START - f64::from(minutes) * MINUTE;
        let gaps = format!("count_over_time(absent({CRITICAL})[{lasts}s:{SCRAPE_EVERY}s])");
        let starts = format!("({CRITICAL} unless {CRITICAL} offset {SCRAPE_EVERY}s)");
        let repeats =
            format!("count_over_time({starts}[{}s:{SCRAPE_EVERY}s]) > 1", self.last_scrape);
        self.check(
            "pages",
            &[
                Forbidden { query: CRITICAL.to_owned(), at: START },
                Forbidden { query: several, at: self.last_scrape },
                Forbidden { query: gaps, at: self.end },
                Forbidden { query: repeats, at: self.last_scrape },
            ],
        );
    }

    #[track_caller]
    pub(super) fn has_no_critical_alert_at_the_end(&self) {
        self.check("ends", &[Forbidden { query: CRITICAL.to_owned(), at: self.last_scrape }]);
    }

    /// The series that have matched the selector at any time.
    fn ever(&self, selector: &str) -> Forbidden {
        let at = self.last_scrape;
        Forbidden { query: format!("last_over_time({selector}[{at}s])"), at }
    }

    /// The file stays, so that you can add queries to it.
    #[track_caller]
    fn check(&self, check: &str, forbidden: &[Forbidden]) {
        let mut text = format!(
            "rule_files: [{RULES:?}]\nevaluation_interval: {SCRAPE_EVERY}s\n\
             tests:\n- interval: {SCRAPE_EVERY}s\n  input_series:\n"
        );
        for (series, values) in &self.values {
            let values = notation(values, self.last_scrape);
            writeln!(text, "  - {{series: {series:?}, values: {values:?}}}").unwrap();
        }
        text.push_str("  promql_expr_test:\n");
        for Forbidden { query, at } in forbidden {
            writeln!(text, "  - {{expr: {query:?}, eval_time: {at}s, exp_samples: []}}").unwrap();
        }
        let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("alerts");
        let path = folder.join(format!("{}.{check}.yml", self.name));
        fs::create_dir_all(folder).unwrap();
        fs::write(&path, text).unwrap();
        let output = Command::new("promtool").args(["test", "rules"]).arg(&path).output();
        let output = output.expect("cannot run promtool; install Prometheus");
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{}:\n{printed}", path.display());
    }
}

/// The values in promtool's notation. Prometheus marks a series as stale at the first scrape that lacks it.
fn notation(values: &BTreeMap<usize, String>, last_scrape: f64) -> String {
    let value = |scrape: usize| match values.get(&scrape) {
        Some(value) => value.as_str(),
        None if scrape > 0 && values.contains_key(&(scrape - 1)) => "stale",
        None => "_",
    };
    Vec::from_iter((0..=(last_scrape / SCRAPE_EVERY) as usize).map(value)).join(" ")
}
