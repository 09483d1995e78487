//! A filter: an expression that says of each event whether it is wanted.
//!
//! As in SQL, a condition on something that an event lacks is neither true nor false, and an event
//! is wanted only if the whole is true. CEL's `&&` and `||` give the same in any order, so
//! conditions on `data` are tried last: where the headers decide, no JSON is parsed.

use std::fmt;

use cel::common::ast::{Expr, operators};
use cel::{ExecutionError, IdedExpr, ResolveResult, Value};
use quipu_batch::{BatchHeader, Header, RecordView, names};
use serde_json::Value as Json;

use crate::comparison::Comparison;
use crate::error::InvalidExpression;
use crate::guard::{was_too_deep, within};
use crate::input::{Event, Input};
use crate::json;
use crate::prepare::input_number;
use crate::program::Program;

/// Steps that a filter may take for any event, for each of its bytes, and at most.
const STEPS_MIN: usize = 50_000;
const STEPS_PER_BYTE: usize = 8;
const STEPS_MAX: usize = 4_000_000;

/// A checked filter.
pub struct Filter {
    program: Program,
    logic: Logic,
}

/// What a filter says of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Verdict {
    /// The filter is true for it.
    pub is_wanted: bool,
    /// The work that this took. A step is some tens of nanoseconds.
    pub steps: usize,
}

/// A filter was stopped before it had decided about an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub struct TooCostly {
    /// Of the event.
    pub offset: u64,
    /// What it was allowed.
    pub steps_max: usize,
    /// It had steps left, but needs a value that is nested too deeply.
    is_too_deep: bool,
}

enum Logic {
    /// `||` is decided by a part that is true, `&&` by one that is false.
    Joined {
        decided_by: bool,
        parts: Vec<Logic>,
    },
    Not(Box<Logic>),
    Condition(Box<Condition>),
}

struct Condition {
    part: IdedExpr,
    comparison: Option<Comparison>,
}

impl Filter {
    /// Parses and checks a filter.
    ///
    /// # Errors
    /// If it is not CEL, names what events don't have, or can never be true or false.
    pub fn new(text: &str) -> Result<Filter, InvalidExpression> {
        let program = Program::new(text, false)?;
        let logic = Logic::of(&program, &program.root)?;
        Ok(Filter { program, logic })
    }

    /// As it was written.
    #[must_use]
    pub fn text(&self) -> &str {
        self.program.text()
    }

    /// Whether the header of a batch shows that none of its records is wanted.
    #[must_use]
    pub fn rules_out(&self, partition: u32, batch: &BatchHeader) -> bool {
        let of_batch = |it: &Condition| it.comparison.as_ref()?.of_batch(partition, batch);
        self.logic.decide(&of_batch) == Some(false)
    }

    /// Decides about one event.
    ///
    /// # Errors
    /// If that takes too long, as loops within loops can, or depends on JSON that is nested too
    /// deeply.
    pub fn judge(&self, event: &Event<'_>) -> Result<Verdict, TooCostly> {
        let steps_max = STEPS_MAX.min(STEPS_MIN + STEPS_PER_BYTE * event.record.size_bytes());
        let decide = || self.logic.decide(&|condition| condition.decide(&self.program, event));
        let stopped =
            |is_too_deep| TooCostly { offset: event.record.offset, steps_max, is_too_deep };
        let (truth, steps) = within(steps_max, decide).ok_or(stopped(false))?;
        if truth.is_none() && was_too_deep() {
            return Err(stopped(true));
        }
        Ok(Verdict { is_wanted: truth == Some(true), steps: steps + self.program.steps })
    }
}

impl fmt::Display for TooCostly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let TooCostly { offset, steps_max, is_too_deep } = self;
        match is_too_deep {
            true => write!(f, "the filter reads JSON of more than {} levels", json::DEPTH_MAX)?,
            false => write!(f, "the filter needs more than {steps_max} steps")?,
        }
        write!(f, " for the event at offset {offset}")
    }
}

impl fmt::Debug for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Filter").field(&self.text()).finish()
    }
}

impl Logic {
    fn of(program: &Program, part: &IdedExpr) -> Result<Logic, InvalidExpression> {
        match operation_of(part) {
            Some((operator @ (operators::LOGICAL_AND | operators::LOGICAL_OR), parts)) => {
                let mut parts = Vec::from_iter(parts);
                parts.sort_by_key(|part| program.reads(part, Input::reads_data));
                let parts = parts.into_iter().map(|part| Logic::of(program, part));
                let decided_by = operator == operators::LOGICAL_OR;
                Ok(Logic::Joined { decided_by, parts: parts.collect::<Result<_, _>>()? })
            }
            Some((operators::LOGICAL_NOT, [part])) => {
                Ok(Logic::Not(Box::new(Logic::of(program, part)?)))
            }
            _ => Ok(Logic::Condition(Box::new(Condition::of(program, part)?))),
        }
    }

    /// `None`: neither true nor false.
    fn decide(&self, decide: &impl Fn(&Condition) -> Option<bool>) -> Option<bool> {
        match self {
            Logic::Joined { decided_by, parts } => {
                let mut otherwise = Some(!decided_by);
                for part in parts {
                    match part.decide(decide) {
                        Some(truth) if truth == *decided_by => return Some(truth),
                        Some(_) => {}
                        None => otherwise = None,
                    }
                }
                otherwise
            }
            Logic::Not(part) => part.decide(decide).map(|truth| !truth),
            Logic::Condition(condition) => decide(condition),
        }
    }
}

impl Condition {
    fn of(program: &Program, part: &IdedExpr) -> Result<Condition, InvalidExpression> {
        let refused = |part, reason| Err(program.refusal(part, reason));
        match try_out(program, part) {
            Some(Ok(value)) if !matches!(value, Value::Bool(_)) => {
                return refused(part, format!("a condition is needed, not {}", value.type_of()));
            }
            Some(Err(ExecutionError::NoSuchOverload(misfit))) => {
                let name = misfit.function().trim_matches(['_', '@']);
                let types = misfit.argument_types().join(" and ").replace("google.protobuf.", "");
                return refused(part, format!("`{name}` does not take {}", types.to_lowercase()));
            }
            _ => {}
        }
        let mut comparison = None;
        if let Some((operator, [IdedExpr { expr: Expr::Ident(name), .. }, other])) =
            operation_of(part)
            && let Some(number) = input_number(name)
            && !program.reads(other, |_| true)
            && let Some(constant) = try_out(program, other)
        {
            let constant = constant.map_err(|error| program.refusal(other, error.to_string()))?;
            if operator.contains(['=', '<', '>'])
                && let Some(own) = program.inputs[number].misfit(&constant)
            {
                return refused(part, format!("this compares {own} with {}", constant.type_of()));
            }
            comparison = Comparison::new(program.inputs[number].clone(), operator, constant);
        }
        Ok(Condition { part: part.clone(), comparison })
    }

    #[inline]
    fn decide(&self, program: &Program, event: &Event<'_>) -> Option<bool> {
        if let Some(comparison) = &self.comparison
            && let Some(truth) = comparison.of_found(&comparison.input.read(event, &Json::Null)?)
        {
            return Some(truth);
        }
        match program.run(&self.part, event, &Json::Null) {
            Ok(Value::Bool(truth)) => Some(truth),
            _ => None,
        }
    }
}

fn operation_of(part: &IdedExpr) -> Option<(&str, &[IdedExpr])> {
    match &part.expr {
        Expr::Call(call) => Some((&call.func_name, &call.args)),
        _ => None,
    }
}

/// Runs a part on an event that has all attributes and no data. The interpreter checks no types
/// before it runs, and this finds those that can never fit.
fn try_out(program: &Program, part: &IdedExpr) -> Option<ResolveResult> {
    let headers = [names::ID, names::SOURCE, names::TYPE, names::SUBJECT];
    let headers = headers.map(|name| Header::new(name, "1"));
    let record = RecordView { key: Some(b"1"), headers: headers[..].into(), ..Default::default() };
    let run = || program.run(part, &Event { partition: 0, record }, &Json::Null);
    within(STEPS_MIN, run).map(|(result, _)| result)
}
