//! Reads a file of rules, and refuses a wrong one with its line. It needs no cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Span, SpanRelativeTo};
use quipu_cel::{Expression, ExpressionError, Filter, Fold};
use quipu_client::{AfterFailure, Backoff, HandlerConfig};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::error::FileError;
use crate::rule::{By, Deadline, Kind, Machine, Output, Rule, Rules, Webhook, rejected_topic};
use crate::windows::{DAY_MS, Windows};

const FILE_BYTES_MAX: usize = 1 << 20;
pub(crate) const RULES_MAX: usize = 200;
const NAME_BYTES_MAX: usize = 100;
/// A hundred years, so that no sum of times overflows.
pub(crate) const DURATION_MS_MAX: i64 = 100 * 365 * 24 * 3_600_000;
const LATENESS_MS_DEFAULT: i64 = 1_000;

/// The keys that make a rule one of a kind. Without any, it routes.
const KINDS: [&str; 7] = ["once_per", "window", "when", "match", "expect", "states", "webhook"];

type Value<'a> = &'a Spanned<DeValue<'a>>;

/// A table of the file, whose keys are taken one by one. Any that is left is an error.
struct Table<'a> {
    text: &'a str,
    /// Where it begins in `text`.
    at: usize,
    rest: BTreeMap<&'a str, Value<'a>>,
    asked: Vec<&'static str>,
}

impl Rules {
    /// # Errors
    /// The first fault of the file.
    pub fn parse(text: &str) -> Result<Rules, FileError> {
        if text.len() > FILE_BYTES_MAX {
            return Err(fault(text, 0, "a file of rules has at most 1 MiB"));
        }
        let root = DeTable::parse(text).map_err(|error| {
            fault(text, error.span().map_or(0, |span| span.start), error.message())
        })?;
        let mut root = Table::new(text, 0, root.get_ref());
        let name = root.take("name");
        let tables = root.take("rules");
        root.finish()?;
        let missing = |what| fault(text, 0, format!("the file needs {what}"));
        let name = name.ok_or_else(|| missing("a name, such as `name = \"shop\"`"))?;
        let name = checked_name(text, name.span().start, root.string(name)?)?;
        let tables = root.table(tables.ok_or_else(|| missing("a rule: `[rules.NAME]`"))?)?;
        let mut tables = Vec::from_iter(tables.rest);
        if !(1..=RULES_MAX).contains(&tables.len()) {
            return Err(missing(&format!("1 to {RULES_MAX} rules")));
        }
        tables.sort_by_key(|(_, table)| table.span().start);
        let rules = tables.into_iter().map(|(rule, table)| {
            let rule = checked_name(text, table.span().start, rule)?;
            let named = |FileError { line, cause }| FileError {
                line,
                cause: format!("rule {rule}: {cause}"),
            };
            root.table(table).and_then(|mut table| table.rule(name, rule)).map_err(named)
        });
        Ok(Rules::new(name, rules.collect::<Result<_, _>>()?))
    }
}

impl<'a> Table<'a> {
    fn new(text: &'a str, at: usize, table: &'a DeTable<'a>) -> Self {
        let rest = table.iter().map(|(key, value)| (&**key.get_ref(), value)).collect();
        Table { text, at, rest, asked: Vec::new() }
    }

    fn rule(&mut self, file: &str, name: &str) -> Result<Rule, FileError> {
        let kinds = Vec::from_iter(KINDS.into_iter().filter(|key| self.rest.contains_key(key)));
        if let [one, other, ..] = kinds[..] {
            let cause =
                format!("`{one}` and `{other}` need a rule each, with a topic between them");
            return Err(self.fault(self.rest[other], cause));
        }
        let mut definition = json_of_table(self.rest.iter().map(|(key, value)| (*key, *value)));
        let from = Vec::from_iter(self.need("from", Self::strings)?);
        let filter = self.get("where", Self::filter)?;
        let start = self.get("start", |table, value| table.word(value, &["earliest", "latest"]))?;
        let kind = self.kind(kinds.first().copied())?;
        let (by, lateness_ms) = match kind {
            Kind::Route | Kind::Webhook(_) => (None, Some(0)),
            Kind::Window { .. } => {
                (self.get("by", Self::by)?, Some(self.need("lateness", Self::duration_ms)?))
            }
            _ => (self.get("by", Self::by)?, self.get("lateness", Self::duration_ms)?),
        };
        let has_state = matches!(
            kind,
            Kind::Window { .. } | Kind::Threshold { .. } | Kind::Match { .. } | Kind::States(_)
        );
        let expression = |table: &Self, value| {
            let expression = table.cel(value, |text| Expression::new(text, has_state))?;
            if matches!(kind, Kind::Window { .. }) && !expression.is_of_state() {
                let cause = "a window has only `state`, `key` and `time`; keep the rest in `fold`";
                return Err(table.fault(value, cause));
            }
            Ok(expression)
        };
        let event_type = self.get("type", Self::string)?.map(str::to_owned);
        let key = self.get("key", expression)?;
        let data = self.get("data", expression)?;
        let (to, late, errors) = match &kind {
            Kind::Webhook(webhook) => (webhook.url.origin().ascii_serialization(), None, None),
            _ => (
                self.need("to", Self::string)?.to_owned(),
                self.get("late", Self::string)?,
                self.get("errors", Self::string)?,
            ),
        };
        self.finish()?;
        if let Some(url) = definition.get_mut("webhook") {
            *url = to.clone().into();
        }
        let topic = |own: Option<&str>| own.map_or_else(|| rejected_topic(file), str::to_owned);
        Ok(Rule {
            name: name.to_owned(),
            group: format!("{file}.{name}"),
            source: format!("/rules/{file}/{name}"),
            line: fault(self.text, self.at, "").line,
            definition,
            from,
            starts_at_latest: start == Some("latest"),
            filter,
            by: by.unwrap_or(By::Key),
            lateness_ms: lateness_ms.unwrap_or(LATENESS_MS_DEFAULT),
            rejects_to_default: !matches!(kind, Kind::Webhook(_)) && late.and(errors).is_none(),
            kind,
            output: Output { to, event_type, key, data },
            late_topic: topic(late),
            error_topic: topic(errors),
            feeds_state: false,
        })
    }

    fn kind(&mut self, key: Option<&str>) -> Result<Kind, FileError> {
        let fold = |table: &Self, value| table.cel(value, Fold::new);
        Ok(match key {
            None => {
                self.asked.extend(KINDS);
                Kind::Route
            }
            Some("once_per") => Kind::OncePer { window_ms: self.need("once_per", Self::span_ms)? },
            Some("window") => {
                Kind::Window { windows: self.windows()?, fold: self.need("fold", fold)? }
            }
            Some("when") => Kind::Threshold {
                when: self.need("when", |table, when| {
                    table.cel(when, |cel| Expression::new(cel, true))
                })?,
                fold: self.need("fold", fold)?,
            },
            Some("match") => Kind::Match {
                parts: self.need("match", Self::parts)?,
                within_ms: self.need("within", Self::span_ms)?,
            },
            Some("expect") => Kind::Expect {
                after: self.need("after", Self::filter)?,
                expect: self.need("expect", Self::filter)?,
                deadline: self.deadline()?,
            },
            Some("states") => Kind::States(self.machine()?),
            Some(_) => Kind::Webhook(self.webhook()?),
        })
    }

    fn windows(&mut self) -> Result<Windows, FileError> {
        let length_ms = self.need("window", Self::span_ms)?;
        let zone = self.get("time_zone", |table, value| {
            if length_ms % DAY_MS != 0 {
                return Err(table.fault(value, "`time_zone` needs a window of whole days"));
            }
            let zone = TimeZone::get(table.string(value)?).ok().filter(|zone| !zone.is_unknown());
            zone.ok_or_else(|| {
                table.expected(value, "a zone of this system's tzdata, such as \"Europe/Berlin\"")
            })
        })?;
        Ok(Windows { length_ms, zone })
    }

    fn deadline(&mut self) -> Result<Deadline, FileError> {
        let Some(until) = self.get("until", Self::expression)? else {
            return self.need("within", Self::span_ms).map(Deadline::Within);
        };
        match self.take("within") {
            Some(within) => Err(self.fault(within, "write `within` or `until`, not both")),
            None => Ok(Deadline::Until(until)),
        }
    }

    fn parts(&self, value: Value<'a>) -> Result<Vec<(String, Filter)>, FileError> {
        let parts = self.table(value)?.rest;
        if parts.len() < 2 {
            return Err(self.fault(value, "`match` names at least two conditions"));
        }
        parts.into_iter().map(|(name, value)| Ok((name.to_owned(), self.filter(value)?))).collect()
    }

    fn machine(&mut self) -> Result<Machine, FileError> {
        let states = self.need("states", Self::table)?.rest;
        let known = |table: &Self, value: Value<'a>| {
            let is_empty = value.get_ref().as_array().is_some_and(|names| names.is_empty());
            let names = if is_empty { BTreeSet::new() } else { table.strings(value)? };
            match names.iter().find(|name| !states.contains_key(name.as_str())) {
                Some(name) => {
                    let cause = format!("`states` lacks {name:?}; a final one is `{name:?} = []`");
                    Err(table.fault(value, cause))
                }
                None => Ok(names),
            }
        };
        if let Some(nested) = states.values().find(|value| value.get_ref().is_table()) {
            return Err(
                self.fault(nested, "write a state with a dot in quotes: \"order.paid\" = …")
            );
        }
        let next = states.iter().map(|(name, value)| Ok(((*name).to_owned(), known(self, value)?)));
        let next = next.collect::<Result<_, FileError>>()?;
        let state_of = self.get("state_of", Self::expression)?;
        let state_of = state_of.unwrap_or_else(|| Expression::new("type", false).expect("a name"));
        Ok(Machine { state_of, first: self.need("first", known)?, next })
    }

    fn webhook(&mut self) -> Result<Webhook, FileError> {
        let url = self.need("webhook", |table, value| {
            let url = reqwest::Url::parse(table.string(value)?).ok();
            url.filter(|url| ["http", "https"].contains(&url.scheme()))
                .ok_or_else(|| table.fault(value, "expected a URL with http:// or https://"))
        })?;
        let duration =
            |table: &Self, value| Ok(Duration::from_millis(table.span_ms(value)?.unsigned_abs()));
        let mut number = |key, range: RangeInclusive<u32>| {
            self.get(key, |table, value| table.number(value, range))
        };
        let calls_per_second = number("rate", 1..=1_000_000)?;
        let at_once = number("at_once", 1..=10_000)?.unwrap_or(16);
        let attempts = number("attempts", 1..=1_000_000)?.unwrap_or(8);
        let initial = self.get("backoff", duration)?.unwrap_or(Duration::from_secs(1));
        let word =
            self.get("after_failure", |table, value| table.word(value, &["wait", "continue"]))?;
        let waits = word != Some("continue");
        let handler = HandlerConfig {
            // So no call waits for the rate longer than a second.
            at_once: at_once.min(calls_per_second.unwrap_or(at_once)) as usize,
            attempts,
            backoff: Backoff { initial, max: initial.max(Duration::from_secs(60)) },
            after_failure: if waits { AfterFailure::Wait } else { AfterFailure::Continue },
        };
        Ok(Webhook {
            url,
            secret_variable: self.need("secret_env", Self::string)?.to_owned(),
            authorization_variable: self.get("authorization_env", Self::string)?.map(Into::into),
            calls_per_second,
            timeout: self.get("timeout", duration)?.unwrap_or(Duration::from_secs(15)),
            handler,
        })
    }

    fn take(&mut self, key: &'static str) -> Option<Value<'a>> {
        self.asked.push(key);
        self.rest.remove(key)
    }

    fn get<T>(
        &mut self,
        key: &'static str,
        read: impl FnOnce(&Self, Value<'a>) -> Result<T, FileError>,
    ) -> Result<Option<T>, FileError> {
        self.take(key).map(|value| read(self, value)).transpose()
    }

    fn need<T>(
        &mut self,
        key: &'static str,
        read: impl FnOnce(&Self, Value<'a>) -> Result<T, FileError>,
    ) -> Result<T, FileError> {
        self.get(key, read)?.ok_or_else(|| {
            match self.rest.iter().find(|(other, _)| strsim::osa_distance(other, key) == 1) {
                Some((other, value)) => self.fault(value, format!("write `{key}`, not `{other}`")),
                None => fault(self.text, self.at, format!("it needs `{key}`")),
            }
        })
    }

    fn finish(&self) -> Result<(), FileError> {
        let Some((key, value)) = self.rest.first_key_value() else { return Ok(()) };
        let cause = format!("`{key}` has no meaning here; there are {}", self.asked.join(", "));
        Err(self.fault(value, cause))
    }

    fn table(&self, value: Value<'a>) -> Result<Table<'a>, FileError> {
        let table = value.get_ref().as_table().ok_or_else(|| self.expected(value, "a table"))?;
        Ok(Table::new(self.text, value.span().start, table))
    }

    fn string(&self, value: Value<'a>) -> Result<&'a str, FileError> {
        let text = value.get_ref().as_str().filter(|text| !text.trim().is_empty());
        text.ok_or_else(|| self.expected(value, "text in quotes"))
    }

    /// Reads one string, or a list of at least one.
    fn strings(&self, value: Value<'a>) -> Result<BTreeSet<String>, FileError> {
        match value.get_ref().as_array().filter(|items| !items.is_empty()) {
            Some(items) => items.iter().map(|item| self.string(item).map(str::to_owned)).collect(),
            None => Ok([self.string(value)?.to_owned()].into()),
        }
    }

    fn word(&self, value: Value<'a>, words: &[&str]) -> Result<&'a str, FileError> {
        let word = value.get_ref().as_str().filter(|word| words.contains(word));
        word.ok_or_else(|| self.expected(value, &format!("\"{}\"", words.join("\" or \""))))
    }

    fn number(&self, value: Value<'a>, range: RangeInclusive<u32>) -> Result<u32, FileError> {
        let integer = value.get_ref().as_integer();
        let number =
            integer.and_then(|digits| u32::from_str_radix(digits.as_str(), digits.radix()).ok());
        let what = format!("a whole number from {} to {}", range.start(), range.end());
        number.filter(|number| range.contains(number)).ok_or_else(|| self.expected(value, &what))
    }

    fn duration_ms(&self, value: Value<'a>) -> Result<i64, FileError> {
        let span = value.get_ref().as_str().and_then(|text| text.parse::<Span>().ok());
        let duration =
            span.and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()).ok());
        let ms = duration.as_ref().map(SignedDuration::as_millis).and_then(|ms| ms.try_into().ok());
        ms.filter(|ms| (0..=DURATION_MS_MAX).contains(ms)).ok_or_else(|| {
            self.expected(value, "a time such as \"500ms\", \"5m\", \"1h\" or \"7d\"")
        })
    }

    /// Reads a duration above zero.
    fn span_ms(&self, value: Value<'a>) -> Result<i64, FileError> {
        let ms = Some(self.duration_ms(value)?).filter(|ms| *ms > 0);
        ms.ok_or_else(|| self.expected(value, "at least 1 ms"))
    }

    fn by(&self, value: Value<'a>) -> Result<By, FileError> {
        Ok(match self.string(value)?.trim() {
            "key" => By::Key,
            "correlation" => By::Correlation,
            text => By::Value { text: text.to_owned(), expression: self.expression(value)? },
        })
    }

    fn filter(&self, value: Value<'a>) -> Result<Filter, FileError> {
        self.cel(value, Filter::new)
    }

    fn expression(&self, value: Value<'a>) -> Result<Expression, FileError> {
        self.cel(value, |text| Expression::new(text, false))
    }

    fn cel<T>(
        &self,
        value: Value<'a>,
        compile: impl FnOnce(&str) -> Result<T, ExpressionError>,
    ) -> Result<T, FileError> {
        let text = self.string(value)?;
        compile(text).map_err(|error| {
            // TOML drops a line break after the opening quotes.
            let written = &self.text[value.span()];
            let begins_below = written.trim_start_matches(['"', '\'']).starts_with(['\r', '\n']);
            let below =
                (error.line - 1 + usize::from(begins_below)).min(written.lines().count() - 1);
            let shown = error.shown_in(text);
            let shown = shown.split_once(": ").map_or(&*shown, |(_, cause)| cause);
            let FileError { line, cause } = self.fault(value, shown);
            FileError { line: line + below, cause }
        })
    }

    fn expected(&self, value: Value<'a>, what: &str) -> FileError {
        let written = self.text[value.span()].lines().next().unwrap_or_default();
        self.fault(value, format!("expected {what}, not {written}"))
    }

    fn fault(&self, value: Value<'a>, cause: impl Into<String>) -> FileError {
        fault(self.text, value.span().start, cause)
    }
}

fn checked_name<'a>(text: &str, at: usize, name: &'a str) -> Result<&'a str, FileError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(name);
    }
    let cause = format!("a name has 1 to {NAME_BYTES_MAX} of a-z, A-Z, 0-9, - and _, not {name:?}");
    Err(fault(text, at, cause))
}

/// Keeps the order of the file.
fn json_of_table<'a>(table: impl Iterator<Item = (&'a str, Value<'a>)>) -> serde_json::Value {
    let mut members = Vec::from_iter(table);
    members.sort_by_key(|(_, value)| value.span().start);
    members.into_iter().map(|(key, value)| (key, json_of(value))).collect()
}

fn json_of(value: Value<'_>) -> serde_json::Value {
    match value.get_ref() {
        DeValue::String(text) => (**text).into(),
        DeValue::Integer(number) => {
            i64::from_str_radix(number.as_str(), number.radix()).ok().into()
        }
        DeValue::Array(values) => values.iter().map(json_of).collect(),
        DeValue::Table(table) => {
            json_of_table(table.iter().map(|(key, value)| (&**key.get_ref(), value)))
        }
        // No key takes these.
        DeValue::Float(_) | DeValue::Boolean(_) | DeValue::Datetime(_) => serde_json::Value::Null,
    }
}

fn fault(text: &str, at: usize, cause: impl Into<String>) -> FileError {
    let line = text.bytes().take(at).filter(|byte| *byte == b'\n').count() + 1;
    FileError { line, cause: cause.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_rule_is_refused_with_its_line_and_cause() {
        let cases = [
            ("wher = 'true'", "line 5: rule a: `wher` has no meaning here; there are from, where"),
            ("where = 'type = 1'", "line 5: rule a: compare with ==, not with =\n  type = 1"),
            ("data = 'state.n'", "line 5: rule a: `state` is not known"),
            ("by = 'subject'", "line 5: rule a: `by` has no meaning here"),
            ("once_per = 5", "line 5: rule a: expected a time such as \"500ms\""),
            ("once_per = '0s'", "line 5: rule a: expected at least 1 ms, not '0s'"),
            ("window = '1h'\nfold = 'n += 1'", "line 2: rule a: it needs `lateness`"),
            ("window = '1h'\nfodl = 'n += 1'", "line 6: rule a: write `fold`, not `fodl`"),
            (
                "window = '1h'\nlateness = '1s'\nfold = 'n += 1'\ndata = 'data.n'",
                "line 8: rule a: a window has only `state`",
            ),
            ("when = 'true'\nfold = '''\nn += 1\nm = (\n'''", "line 8: rule a: it ends too early"),
            ("window = '1h'\nexpect = 'true'", "line 6: rule a: `window` and `expect` need a rule"),
            ("window = '1h'\ntime_zone = 'UTC'", "line 6: rule a: `time_zone` needs a window of"),
            ("window = '1d'\ntime_zone = 'Berlin'", "line 6: rule a: expected a zone of"),
            (
                "after = 'true'\nexpect = 'true'\nuntil = 'time'\nwithin = '1s'",
                "line 8: rule a: write `within` or `until`, not both",
            ),
            ("match = { a = 'true' }", "line 5: rule a: `match` names at least two conditions"),
            ("states = { a = ['b'] }", "line 5: rule a: `states` lacks \"b\""),
            ("states = { a.b = [] }", "line 5: rule a: write a state with a dot in quotes"),
            ("webhook = 'example'", "line 5: rule a: expected a URL"),
            ("[rules.a]", "line 5: duplicate key"),
            ("[rules.'b c']", "line 5: a name has 1 to 100"),
        ];
        for (lines, expected) in cases {
            let text = format!("name = 'shop'\n[rules.a]\nfrom = 'in'\nto = 'out'\n{lines}\n");
            for text in [text.replace('\n', "\r\n"), text] {
                let error = Rules::parse(&text).err().unwrap().to_string();
                assert!(error.starts_with(expected), "{error}");
            }
        }
    }

    #[test]
    fn a_rule_waits_for_those_before_it_unless_they_form_a_cycle() {
        let edges = ["c d", "b c", "a b", "d e", "e d"].map(|edge| {
            let (from, to) = edge.split_once(' ').unwrap();
            format!("[rules.{from}{to}]\nfrom = '{from}'\nto = '{to}'\n")
        });
        let rules = Rules::parse(&format!("name = 'x'\n{}", edges.concat())).unwrap();
        let upstream = rules.upstream(&rules.rules[3]);
        assert_eq!(Vec::from_iter(upstream.iter().map(|rule| &rule.name)), ["ab", "bc", "cd"]);
    }
}
