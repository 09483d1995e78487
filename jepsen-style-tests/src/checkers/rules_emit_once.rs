//! Rules emit each output exactly once: what they have emitted equals a plain computation over the
//! events that were sent. No deadline passes because a runner, or a rule before it, lags.

use std::collections::BTreeMap;

use quipu_client::ConsumedRecord;

use crate::violation::Violation;

pub const DAY_MS: i64 = 86_400_000;

/// Each output's data is a number, and its type the rule's name.
pub const RULES: &str = r#"
name = "sim"

[rules.route]
from = "asks"
where = 'type == "ask" && data.day % 3 == 0'
to = "routed"
type = "route"
data = 'data.day'

[rules.window]
from = "asks"
where = 'type == "ask"'
window = "10d"
lateness = "12h"
fold = 'count += 1'
to = "results"
data = 'state.count'

[rules.third]
from = "asks"
where = 'type == "ask"'
fold = 'count += 1'
when = 'state.count % 3 == 0'
to = "results"
data = 'state.count'

[rules.unanswered]
from = ["asks", "answers"]
after = 'type == "ask"'
expect = 'type == "answer"'
within = "8d"
lateness = "12h"
to = "results"
data = 'data.day'

[rules.unrouted]
from = ["asks", "routed"]
after = 'type == "ask" && data.day % 3 == 0'
expect = 'type == "route"'
within = "12h"
lateness = "1h"
to = "results"

[rules.ping]
from = "pings"
after = 'true'
expect = 'false'
within = "2s"
to = "results"
data = 'data.day'
"#;

#[derive(Default)]
pub struct Observed {
    /// In the order of their appends.
    pub sent: Vec<Sent>,
    /// `None` until they were read at the end.
    pub outputs: Option<Vec<ConsumedRecord>>,
}

pub struct Sent {
    pub kind: &'static str,
    pub key: String,
    /// Its number, its id, and except for a ping its time.
    pub day: u64,
}

pub fn check(observed: &Observed) -> Result<(), Violation> {
    let mut differences = differences(observed).into_iter().filter(|(_, excess)| *excess != 0);
    let Some((output, excess)) = differences.next().filter(|_| observed.outputs.is_some()) else {
        return Ok(());
    };
    let how = if excess > 0 { "emitted too often" } else { "missing" };
    let what = format!("the output `{output}` is {how}; {} others differ", differences.count());
    Err(Violation::Other { kind: "rule-output-differs", what })
}

/// Whether no output is missing.
pub fn is_complete(observed: &Observed) -> bool {
    differences(observed).values().all(|excess| *excess >= 0)
}

/// How much more often than expected each output is there, by its rule, key, cause and data.
fn differences(Observed { sent, outputs }: &Observed) -> BTreeMap<String, i64> {
    let mut excess = BTreeMap::new();
    for record in outputs.iter().flatten() {
        let text =
            |bytes: Option<&[u8]>| String::from_utf8_lossy(bytes.unwrap_or(b"")).into_owned();
        let [rule, cause, rejected] =
            ["ce_type", "ce_causationid", "ce_rejected"].map(|name| text(record.header(name)));
        // A ping whose append took longer than its deadline is late instead.
        let is_late_ping = rule == "ping" && rejected == "late";
        let data = if is_late_ping { cause.clone() } else { text(record.value.as_deref()) };
        let key = text(record.key.as_deref());
        *excess.entry(format!("{rule} {key} {cause} {data}")).or_default() += 1;
    }
    for (rule, cause, data) in expected(sent) {
        *excess.entry(format!("{rule} {} {} {data}", cause.key, cause.day)).or_default() -= 1;
    }
    excess
}

fn expected(sent: &[Sent]) -> Vec<(&'static str, &Sent, u64)> {
    let mut outputs = Vec::new();
    let (mut counts, mut windows, mut open) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
    for event @ Sent { kind, key, day } in sent {
        let passed = open.extract_if(.., |_, ask: &mut &Sent| ask.day + 8 < *day);
        outputs.extend(passed.map(|(_, ask)| ("unanswered", ask, ask.day)));
        match *kind {
            "ping" => outputs.push(("ping", event, *day)),
            "answer" => drop(open.remove(key)),
            _ => {
                outputs.extend((day % 3 == 0).then_some(("route", event, *day)));
                let count = counts.entry(key).and_modify(|count| *count += 1).or_insert(1);
                outputs.extend((*count % 3 == 0).then_some(("third", event, *count)));
                let window = windows.entry((key, day / 10)).or_insert((event, 0));
                *window = (event, window.1 + 1);
                open.entry(key).or_insert(event);
            }
        }
    }
    outputs.extend(windows.into_values().map(|(last, count)| ("window", last, count)));
    outputs.extend(open.into_values().map(|ask| ("unanswered", ask, ask.day)));
    outputs
}
