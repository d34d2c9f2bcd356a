//! Gives all replicas the same seek, and merges their answers.

use std::collections::BTreeMap;

use axum::extract::Query;
use axum::http::Uri;
use procession_core::{NotMoved, SeekTo};
use serde_json::{Value, json};

/// Replaces a relative `to` in a query with its instant, so that all replicas seek to the same one.
pub(super) fn pin_time(query: &str) -> String {
    let pin = |pair: &str| {
        let uri: Uri = format!("/?{pair}").parse().ok()?;
        let Query(pairs) = Query::<BTreeMap<String, String>>::try_from_uri(&uri).ok()?;
        Some(format!("to={}", pairs.get("to")?.parse::<SeekTo>().ok()?))
    };
    let pairs = query.split('&').map(|pair| pin(pair).unwrap_or_else(|| pair.to_owned()));
    pairs.collect::<Vec<_>>().join("&")
}

/// Adds `replay=true` to a seek that keeps unfinished records, because a replica of 0.1 drops them without it.
pub(super) fn pin_replay(query: &str) -> String {
    let uri = format!("/?{query}").parse::<Uri>().ok();
    let pairs = uri.and_then(|uri| Query::<BTreeMap<String, String>>::try_from_uri(&uri).ok());
    let keeps = pairs.is_some_and(|Query(pairs)| {
        pairs.get("to").is_some_and(|to| to != "latest")
            && pairs.get("drop_unfinished").is_none_or(|drops| drops != "true")
    });
    if !keeps {
        return query.to_owned();
    }
    let others = query.split('&').filter(|pair| !["replay=true", "replay=false"].contains(pair));
    others.chain(["replay=true"]).collect::<Vec<_>>().join("&")
}

/// Merges the answers of several replicas. A partition is moved if one of them has moved it, and otherwise has the
/// reason of its owner. `unanswered` names the replicas that gave no answer.
pub(super) fn merge(answers: Vec<Value>, unanswered: &[String]) -> Value {
    let (mut merged, mut rows, mut notes) = (json!({}), BTreeMap::new(), Vec::new());
    for answer in answers {
        for row in answer["partitions"].as_array().into_iter().flatten() {
            let place = (row["log"].as_str().map(str::to_owned), row["partition"].as_u64());
            let best = rows.entry(place).or_insert_with(|| row.clone());
            if rank(row) > rank(best) {
                best.clone_from(row);
            }
        }
        for note in answer["notes"].as_array().into_iter().flatten() {
            if !notes.contains(note) {
                notes.push(note.clone());
            }
        }
        for (name, value) in answer.as_object().into_iter().flatten() {
            if merged[name].is_null() {
                merged[name] = value.clone();
            }
        }
    }
    let ownerless = rows.values_mut().filter(|row| row["reason"] == NotMoved::NotOwned.as_str());
    for row in ownerless {
        if unanswered.is_empty() {
            row["detail"] =
                "no replica that was asked owns it; repeat the command for this partition".into();
        } else {
            row["reason"] = NotMoved::Unknown.as_str().into();
            row["detail"] = format!(
                "its owner may be one of those that did not answer: {}",
                unanswered.join(", ")
            )
            .into();
        }
    }
    merged["complete"] = rows.values().all(|row| row["moved"] == true).into();
    merged["partitions"] = rows.into_values().collect();
    merged["notes"] = notes.into();
    merged
}

/// Of the rows for one partition, the highest says most about it.
fn rank(row: &Value) -> u8 {
    let is = |reason: NotMoved| row["reason"] == reason.as_str();
    match row["moved"] == true {
        true => 5,
        false if is(NotMoved::Unknown) => 4,
        false if is(NotMoved::Rebalancing) => 2,
        // A replica that shuts down says this of every partition.
        false if is(NotMoved::Stopped) => 1,
        false if is(NotMoved::NotOwned) => 0,
        false => 3,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_relative_time_is_pinned_and_the_rest_of_the_query_is_kept() {
        for relative in ["to=-1h", "%74o=%2D1h"] {
            let pinned = pin_time(&format!("log=a%26b&{relative}&execute=true"));
            let to = pinned.strip_prefix("log=a%26b&to=").unwrap().strip_suffix("&execute=true");
            assert!(to.unwrap().ends_with('Z') && pin_time(&pinned) == pinned, "{pinned}");
        }
        for query in ["", "to=7", "to=soon&log=-1h"] {
            assert_eq!(pin_time(query), query);
        }
    }

    #[test]
    fn peers_are_told_to_keep_unfinished_records_unless_the_seek_drops_them() {
        for query in ["to=7", "replay=false&to=7", "to=7&replay=true"] {
            assert_eq!(pin_replay(query), "to=7&replay=true");
        }
        for query in ["to=latest", "to=7&drop_unfinished=true", "partition=0&offset=7"] {
            assert_eq!(pin_replay(query), query);
        }
    }

    #[test]
    fn a_partition_is_moved_if_one_replica_moved_it_and_otherwise_has_its_owners_reason() {
        let answer = |reasons: [Option<&str>; 3], record: Value| {
            let row = |(partition, reason): (usize, Option<&str>)| json!({"log": "a", "partition": partition, "moved": reason.is_none(), "reason": reason});
            let rows: Value = reasons.into_iter().enumerate().map(row).collect();
            json!({"executed": true, "complete": false, "partitions": rows, "notes": ["n"], "record": record})
        };
        let other = Some("not_owned");
        let answers = vec![
            answer([other, Some("busy"), other], Value::Null),
            answer([None, other, other], json!({"offset": 7})),
        ];
        let reasons =
            |merged: &Value| json!([0, 1, 2].map(|it| &merged["partitions"][it]["reason"]));
        let merged = merge(answers.clone(), &[]);
        assert_eq!(reasons(&merged), json!([null, "busy", "not_owned"]));
        assert_eq!((&merged["notes"], &merged["record"]["offset"]), (&json!(["n"]), &json!(7)));
        assert_eq!([&merged["executed"], &merged["complete"]], [true, false]);
        assert_eq!(reasons(&merge(answers, &["b:1".into()])), json!([null, "busy", "unknown"]));
        let halves = [[None, other, None], [other, None, other]].map(|it| answer(it, Value::Null));
        assert_eq!(merge(halves.into(), &["b:1".into()])["complete"], true);
    }
}
