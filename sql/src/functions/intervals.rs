//! PostgreSQL's arithmetic of intervals.

use datafusion::arrow::array::{ArrayRef, AsArray, Float64Array, IntervalMonthDayNanoArray};
use datafusion::arrow::compute::try_binary;
use datafusion::arrow::datatypes::IntervalMonthDayNano as Interval;
use datafusion::arrow::datatypes::{DataType, DurationMicrosecondType, Float64Type, TimeUnit};
use datafusion::arrow::error::ArrowError;
use datafusion::logical_expr::{Expr, cast};

use super::{INTERVAL, function, whole};

const DAY_SECONDS: f64 = 86_400.0;
const DAY_NANOS: i64 = 86_400_000_000_000;

pub fn of(array: &ArrayRef) -> &IntervalMonthDayNanoArray {
    array.as_primitive()
}

/// The lengths, by which intervals are compared: a month has 30 days.
pub fn seconds(array: &ArrayRef) -> Float64Array {
    of(array).unary(|it| {
        (f64::from(it.months) * 30.0 + f64::from(it.days)) * DAY_SECONDS
            + it.nanoseconds as f64 / 1e9
    })
}

/// A difference of times as an interval, in which 24 hours are a day.
pub fn with_days(array: &ArrayRef) -> IntervalMonthDayNanoArray {
    of(array).unary(|it| {
        let days = i32::try_from(it.nanoseconds / DAY_NANOS).expect("an i64 has 106,751 days");
        Interval::new(it.months, it.days + days, it.nanoseconds % DAY_NANOS)
    })
}

/// `span`, which has the type `from`, as an interval.
pub fn interval(span: Expr, from: &DataType) -> Expr {
    if !matches!(from, DataType::Duration(_)) {
        return span;
    }
    let udf = function("interval", &[INTERVAL], INTERVAL, |arrays| Ok(with_days(&arrays[0])));
    udf.call(vec![cast(span, INTERVAL)])
}

/// The length of `interval`, in the type of a difference of times.
pub fn duration(interval: Expr) -> Expr {
    let returns = DataType::Duration(TimeUnit::Microsecond);
    let udf = function("duration", &[INTERVAL], returns, |arrays| {
        let micros = |it: Interval| {
            let days = i64::from(it.months) * 30 + i64::from(it.days);
            let of_days = days.checked_mul(DAY_NANOS / 1_000);
            of_days
                .and_then(|micros| micros.checked_add(it.nanoseconds / 1_000))
                .ok_or_else(too_long)
        };
        Ok(of(&arrays[0]).try_unary::<_, DurationMicrosecondType, _>(micros)?)
    });
    udf.call(vec![interval])
}

fn too_long() -> ArrowError {
    ArrowError::ArithmeticOverflow("interval out of range".into())
}

pub fn product(interval: Expr, factor: Expr) -> Expr {
    scaled("interval_mul", |part, factor| part * factor, interval, factor)
}

pub fn quotient(interval: Expr, divisor: Expr) -> Expr {
    scaled("interval_div", |part, divisor| part / divisor, interval, divisor)
}

fn scaled(name: &str, operation: fn(f64, f64) -> f64, interval: Expr, number: Expr) -> Expr {
    let udf = function(name, &[INTERVAL, DataType::Float64], INTERVAL, move |arrays| {
        let numbers = arrays[1].as_primitive::<Float64Type>();
        let results: IntervalMonthDayNanoArray = try_binary(of(&arrays[0]), numbers, |it, by| {
            scale(it, |part| operation(part, by)).ok_or_else(too_long)
        })?;
        Ok(results)
    });
    udf.call(vec![interval, cast(number, DataType::Float64)])
}

/// The fraction of a month goes to the days, and that of a day to the time.
fn scale(interval: Interval, operation: impl Fn(f64) -> f64) -> Option<Interval> {
    let to_micros = |seconds: f64| (seconds * 1e6).round_ties_even() / 1e6;
    let (months, days) = (operation(interval.months.into()), operation(interval.days.into()));
    let more_days = to_micros(months.fract() * 30.0);
    let seconds = to_micros((days.fract() + more_days.fract()) * DAY_SECONDS);
    let days = days.trunc() + more_days.trunc() + (seconds / DAY_SECONDS).trunc();
    let micros = operation((interval.nanoseconds / 1_000) as f64) + seconds % DAY_SECONDS * 1e6;
    let nanos = whole::<i64>(micros.round_ties_even())?.checked_mul(1_000)?;
    Some(Interval::new(whole(months)?, whole(days)?, nanos))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fractions_go_to_smaller_units() {
        let half = scale(Interval::new(1, 1, 0), |part| part / 2.0);
        assert_eq!(half, Some(Interval::new(0, 15, DAY_NANOS / 2)));
        assert_eq!(scale(Interval::new(1, 0, 0), |part| part / 0.0), None);
    }
}
