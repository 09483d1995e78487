//! A fast path for the commonest filter, an input compared with a constant. It is evaluated for one
//! event without the interpreter's allocations, or for many from their header or their timestamps.

use std::cmp::Ordering::{self, Equal, Greater, Less};
use std::mem::discriminant;
use std::ops::{Range, RangeInclusive};

use cel::Value;
use cel::common::ast::operators;
use quipu_batch::BatchHeader;

use crate::input::{Found, Input};

/// The years 1970 to 9999. Other timestamps may have no date, and then no order.
const DATES_MS: Range<i64> = 0..253_402_300_800_000;

/// `input OPERATOR constant`.
pub(crate) struct Comparison {
    pub(crate) input: Input,
    /// The orderings of input against constant for which the comparison is true.
    holds_if: &'static [Ordering],
    constant: Value,
    /// If the input is the record's timestamp: the constant in ms, and the ns beyond them.
    time: Option<(i64, u32)>,
}

impl Comparison {
    /// Returns `None` if the operator is not a comparison.
    pub(crate) fn new(input: Input, operator: &str, constant: Value) -> Option<Self> {
        let holds_if: &[Ordering] = match operator {
            operators::EQUALS => &[Equal],
            operators::NOT_EQUALS => &[Less, Greater],
            operators::LESS => &[Less],
            operators::LESS_EQUALS => &[Less, Equal],
            operators::GREATER => &[Greater],
            operators::GREATER_EQUALS => &[Equal, Greater],
            _ => return None,
        };
        let time = match (&input, &constant) {
            (Input::Timestamp, Value::Timestamp(time)) => {
                Some((time.timestamp_millis(), time.timestamp_subsec_nanos() % 1_000_000))
            }
            _ => None,
        };
        Some(Self { input, holds_if, constant, time })
    }

    /// Evaluates the comparison for a value. `None` if the types differ, which the interpreter
    /// handles.
    #[inline]
    pub(crate) fn of_found(&self, found: &Found<'_>) -> Option<bool> {
        use Value::{Float, Int, String, Timestamp};
        let order = match (found, &self.constant) {
            (Found::Bytes(bytes), String(text)) if bytes.is_ascii() => {
                bytes[..].cmp(text.as_bytes())
            }
            (Found::Text(own), String(text)) => (*own).cmp(text),
            (Found::Value(value @ (Int(_) | Float(_))), Int(_) | Float(_))
            | (Found::Value(value @ String(_)), String(_))
            | (Found::Value(value @ Timestamp(_)), Timestamp(_)) => {
                value.partial_cmp(&self.constant)?
            }
            _ => return None,
        };
        Some(self.holds_if.contains(&order))
    }

    /// Whether a value is `null` or has another type than the constant, so that `==` can't hold.
    pub(crate) fn is_of_other_type(&self, found: &Found<'_>) -> bool {
        use Value::{Float, Int, Null, UInt};
        match (found, &self.constant) {
            (Found::Bytes(_), _)
            | (_, Null)
            | (Found::Value(Int(_) | UInt(_) | Float(_)), Int(_) | UInt(_) | Float(_)) => false,
            (Found::Text(_), constant) => !matches!(constant, Value::String(_)),
            (Found::Value(value), constant) => discriminant(value) != discriminant(constant),
        }
    }

    /// The result for a value of another type, which is unequal and has no order.
    pub(crate) fn of_other_type(&self) -> Option<bool> {
        match self.holds_if {
            [Equal] => Some(false),
            [Less, Greater] => Some(true),
            _ => None,
        }
    }

    /// Evaluates a comparison of the record's timestamp, without computing its date.
    #[inline]
    pub(crate) fn of_timestamp(&self, ms: i64) -> Option<bool> {
        let order = (ms, 0).cmp(&self.time?);
        DATES_MS.contains(&ms).then(|| self.holds_if.contains(&order))
    }

    /// Returns the result for all records with timestamps in this range, if it is the same.
    #[inline]
    pub(crate) fn of_timestamps(&self, ms: &RangeInclusive<i64>) -> Option<bool> {
        let order = |ms: &i64| Some((*ms, 0).cmp(&self.time?));
        let (least, most) = (order(ms.start())?, order(ms.end())?);
        let holds = |order| self.holds_if.contains(&order);
        let is_same =
            least == most || (holds(least) == holds(Equal) && holds(most) == holds(Equal));
        is_same.then(|| holds(least))
    }

    /// Returns the result for all records of a batch, or `None` if the header does not determine
    /// it.
    pub(crate) fn of_batch(&self, partition: u32, batch: &BatchHeader) -> Option<bool> {
        let (least, most) = match (&self.input, &self.constant) {
            (Input::Partition, Value::Int(number)) => {
                let order = i64::from(partition).cmp(number);
                (order, order)
            }
            (Input::Offset, Value::Int(offset)) => {
                let offset = u64::try_from(*offset).ok()?;
                (batch.base_offset.cmp(&offset), batch.last_offset().cmp(&offset))
            }
            // The time of an event may be any other than its record's, so only `timestamp` is here.
            // Some producers leave the maximum timestamp at -1. A header has no minimum.
            (Input::Timestamp, Value::Timestamp(time))
                if (batch.base_timestamp_ms..time.timestamp_millis())
                    .contains(&batch.max_timestamp_ms) =>
            {
                (Less, Less)
            }
            _ => return None,
        };
        (least == most).then(|| self.holds_if.contains(&least))
    }
}
