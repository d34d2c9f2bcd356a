//! What each replica answered, and which members of the subscription did not.

use std::collections::BTreeSet;

use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::addresses::Endpoint;

/// The body of the answer to a forwarded request.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Answer {
    pub(super) instance: String,
    /// The member that answers, if the route selects one.
    pub(super) member: Option<String>,
    /// The numbers of the partitions that it owns.
    pub(super) partitions: Vec<u32>,
    /// The ids of the logs that it consumes. Earlier versions do not send them.
    #[serde(default)]
    pub(super) logs: BTreeSet<String>,
    pub(super) body: Value,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum State {
    Ok,
    Unreachable,
    #[serde(rename = "unreachable")]
    Unresolved,
    Slow,
    OlderVersion,
    Unauthorized,
    /// Its consumer of that name reads another log.
    OtherLog,
    Failed,
    /// A member of the subscription that is none of the replicas that answered.
    #[default]
    NotAsked,
}

/// An entry of `replicas`.
#[derive(Debug, Default, Serialize)]
pub(super) struct Replica {
    /// `None` for this process, and for a member that no peer answered for.
    pub(super) address: Option<String>,
    pub(super) member: Option<String>,
    pub(super) state: State,
    pub(super) error: Option<String>,
    #[serde(skip)]
    pub(super) instance: Option<String>,
    /// Where it answered as a peer.
    #[serde(skip)]
    pub(super) endpoint: Option<Endpoint>,
    #[serde(skip)]
    pub(super) logs: BTreeSet<String>,
    #[serde(skip)]
    pub(super) status: StatusCode,
    #[serde(skip)]
    pub(super) body: Value,
    #[serde(skip)]
    partitions: Vec<u32>,
    /// Whether the membership lists it.
    #[serde(skip)]
    is_listed: bool,
}

impl Replica {
    pub(super) fn answered(endpoint: Option<Endpoint>, status: StatusCode, answer: Answer) -> Self {
        let Answer { instance, member, partitions, logs, body } = answer;
        let (state, error) = match status {
            StatusCode::OK => (State::Ok, None),
            _ => (State::Failed, body["error"].as_str().map(str::to_owned)),
        };
        Self {
            address: endpoint.as_ref().map(|it| it.address.to_string()),
            member,
            state,
            error,
            instance: Some(instance),
            endpoint,
            logs,
            status,
            body,
            partitions,
            is_listed: false,
        }
    }

    pub(super) fn silent(address: String, state: State, error: impl ToString) -> Self {
        Self { address: Some(address), state, error: Some(error.to_string()), ..Self::default() }
    }

    pub(super) fn is_ok(&self) -> bool {
        self.state == State::Ok
    }

    /// Whether it stays apart until its configuration or this one's changes.
    pub(super) const fn refuses(&self) -> bool {
        matches!(self.state, State::Unauthorized | State::OtherLog)
    }

    /// Only what is needed to ask it again.
    pub(super) fn contact(&self) -> Self {
        Self { endpoint: self.endpoint.clone(), state: self.state, ..Self::default() }
    }

    pub(super) fn name(&self) -> &str {
        self.member.as_deref().or(self.address.as_deref()).unwrap_or_default()
    }

    /// Whether it runs no turn now, and learns the pauses when it starts. Call [`add_missing`] first.
    pub(super) fn is_down(&self) -> bool {
        let is_gone = matches!(self.state, State::Unreachable | State::Unresolved);
        !self.is_listed && (is_gone || self.status == StatusCode::SERVICE_UNAVAILABLE)
    }
}

/// Adds an entry for each of the membership's `members` that did not answer, and returns those members.
///
/// Names are not unique, and Kafka can list a member under another name than its own. So each replica stands for at
/// most one member: by its name, else by a partition, else because both have no partition.
pub(super) fn add_missing<'a>(replicas: &mut Vec<Replica>, members: &'a Value) -> Vec<&'a Value> {
    let rules: [fn(&Replica, &Value) -> bool; 4] = [
        |replica, member| has_name(replica, member) && has_partition(replica, member),
        has_name,
        has_partition,
        |replica, member| replica.partitions.is_empty() && items(&member["partitions"]).is_empty(),
    ];
    let mut missing = Vec::from_iter(items(members));
    for rule in rules {
        missing.retain(|member| {
            let mut free = replicas.iter_mut().filter(|it| it.member.is_some() && !it.is_listed);
            free.find(|it| rule(it, member)).map(|it| it.is_listed = true).is_none()
        });
    }
    replicas.extend(missing.iter().map(|member| Replica {
        member: member["name"].as_str().map(str::to_owned),
        error: Some("no peer answered for this member".to_owned()),
        is_listed: true,
        ..Replica::default()
    }));
    missing
}

fn has_name(replica: &Replica, member: &Value) -> bool {
    replica.member.as_deref() == member["name"].as_str()
}

fn has_partition(replica: &Replica, member: &Value) -> bool {
    items(&member["partitions"]).iter().any(|it| replica.partitions.iter().any(|own| it == own))
}

/// Lists the replicas that are not `ok`, with their errors.
pub(super) fn describe_silent(replicas: &[Replica]) -> String {
    let describe = |it: &Replica| format!("{} ({})", it.name(), it.error.as_deref().unwrap_or("?"));
    Vec::from_iter(replicas.iter().filter(|it| !it.is_ok()).map(describe)).join(", ")
}

/// The items of a JSON array; none if it is something else.
pub(super) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_replica_stands_for_one_member_by_name_or_by_partition() {
        let replica = |(member, partitions): (&str, &[u32])| Replica {
            member: Some(member.to_owned()),
            partitions: partitions.to_vec(),
            ..Replica::default()
        };
        let answered = [("twin", &[1][..]), ("renamed", &[2]), ("standby", &[])];
        let members = json!([
            {"name": "twin", "partitions": [0]},
            {"name": "twin", "partitions": [1]},
            {"name": "client@10.0.0.2/1a", "partitions": [2]},
            {"name": "client@10.0.0.3/2b", "partitions": []},
            {"name": "silent", "partitions": [3]},
        ]);
        let missing = add_missing(&mut answered.map(replica).into(), &members);
        assert_eq!(missing, [&members[0], &members[4]]);
    }
}
