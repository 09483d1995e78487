//! Values as PostgreSQL writes them, for the types that `arrow-pg` writes differently.

use datafusion::arrow::array::{ArrayRef, AsArray, BinaryArray, StringArray};
use datafusion::arrow::compute::{CastOptions, cast_with_options};
use datafusion::arrow::datatypes::{DataType, Float32Type, Float64Type, IntervalMonthDayNano};
use datafusion::arrow::util::display::FormatOptions;

use crate::error::Result;
use crate::functions::{INTERVAL, intervals};
use crate::rows;

const CAST: CastOptions<'_> = CastOptions {
    safe: false,
    format_options: FormatOptions::new()
        .with_time_format(Some("%H:%M:%S%.6f"))
        .with_timestamp_format(Some("%Y-%m-%d %H:%M:%S%.6f"))
        .with_timestamp_tz_format(Some("%Y-%m-%d %H:%M:%S%.6f%:z")),
};

/// `None` if the type is none of those.
pub fn spelled(array: &ArrayRef) -> Result<Option<StringArray>> {
    let of_arrow = |spell: fn(&str) -> String| -> Result<StringArray> {
        let texts = cast_with_options(array, &DataType::Utf8, &CAST)?;
        Ok(texts.as_string::<i32>().iter().map(|it| it.map(spell)).collect())
    };
    Ok(Some(match array.data_type() {
        DataType::Float32 => {
            array.as_primitive::<Float32Type>().iter().map(|it| Some(float(it?, 6))).collect()
        }
        DataType::Float64 => {
            array.as_primitive::<Float64Type>().iter().map(|it| Some(float(it?, 15))).collect()
        }
        &INTERVAL => intervals::of(array).iter().map(|it| it.map(interval)).collect(),
        DataType::List(_) => {
            let each = array.as_list::<i32>().iter().map(|it| it.as_ref().map(list).transpose());
            each.collect::<Result<_>>()?
        }
        DataType::Timestamp(_, Some(_)) => of_arrow(|text| {
            let (time, zone) = text.split_at(text.len() - "+00:00".len());
            without_zeros(time) + zone.strip_suffix(":00").unwrap_or(zone)
        })?,
        // A `numeric` without a scale has ten digits here, and in PostgreSQL those that it needs.
        DataType::Timestamp(..) | DataType::Time64(_) | DataType::Decimal128(_, 10..) => {
            of_arrow(without_zeros)?
        }
        DataType::Decimal128(..) => of_arrow(str::to_owned)?,
        _ => return Ok(None),
    }))
}

/// The binary form of `numeric`, for which `arrow-pg` takes only 28 digits. `None` for other types.
pub fn binary(array: &ArrayRef) -> Result<Option<BinaryArray>> {
    if !matches!(array.data_type(), DataType::Decimal128(..)) {
        return Ok(None);
    }
    Ok(spelled(array)?.map(|texts| texts.iter().map(|it| it.map(numeric)).collect()))
}

/// Words of 16 bits: the count of digits, the first one's power, the sign, the decimal places, and
/// then the digits, whose base is 10,000.
fn numeric(text: &str) -> Vec<u8> {
    let (sign, text) = text.strip_prefix('-').map_or((0, text), |rest| (0x4000, rest));
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let (before, after) = (whole.len().next_multiple_of(4), fraction.len().next_multiple_of(4));
    let padded = format!("{whole:0>before$}{fraction:0<after$}");
    let digit = |chars: &[u8]| chars.iter().fold(0, |sum, it| sum * 10 + usize::from(it - b'0'));
    let header = [padded.len() / 4, before / 4 - 1, sign, fraction.len()];
    let words = header.into_iter().chain(padded.as_bytes().chunks(4).map(digit));
    words.flat_map(|it| u16::try_from(it).expect("a number has 38 digits").to_be_bytes()).collect()
}

/// `text` ends with a fraction.
fn without_zeros(text: &str) -> String {
    text.trim_end_matches('0').trim_end_matches('.').into()
}

/// A number of over `digits_max` whole digits gets an exponent.
fn float(number: impl std::fmt::Display + std::fmt::LowerExp, digits_max: i32) -> String {
    let scientific = format!("{number:e}");
    match scientific.split_once('e').and_then(|(digits, power)| Some((digits, power.parse().ok()?)))
    {
        Some((_, power)) if (-4..digits_max).contains(&power) => number.to_string(),
        Some((digits, power)) => format!("{digits}e{power:+03}"),
        None => scientific.replace("inf", "Infinity"),
    }
}

fn interval(it: IntervalMonthDayNano) -> String {
    let (mut words, mut plus) = (Vec::new(), "");
    for (count, unit) in [(it.months / 12, "year"), (it.months % 12, "mon"), (it.days, "day")] {
        if count != 0 {
            let (sign, plural) =
                (if count > 0 { plus } else { "" }, if count == 1 { "" } else { "s" });
            words.push(format!("{sign}{count} {unit}{plural}"));
            plus = if count < 0 { "+" } else { "" };
        }
    }
    let micros = it.nanoseconds.unsigned_abs() / 1_000;
    if micros != 0 || words.is_empty() {
        let (sign, seconds) = (if it.nanoseconds < 0 { "-" } else { plus }, micros / 1_000_000);
        let [hours, minutes, seconds] = [seconds / 3_600, seconds / 60 % 60, seconds % 60];
        let time = format!("{sign}{hours:02}:{minutes:02}:{seconds:02}.{:06}", micros % 1_000_000);
        words.push(without_zeros(&time));
    }
    words.join(" ")
}

fn list(elements: &ArrayRef) -> Result<String> {
    let is_nested = matches!(elements.data_type(), DataType::List(_));
    let is_plain = |text: &str| {
        let is_special = |it: char| it.is_ascii_whitespace() || "{},\"\\".contains(it);
        !text.is_empty() && !text.contains(is_special) && !text.eq_ignore_ascii_case("null")
    };
    let texts = rows::text_column(elements)?;
    let each = texts.iter().map(|element| match element {
        None => "NULL".into(),
        Some(text) if is_nested || is_plain(text) => text.into(),
        Some(text) => format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"")),
    });
    Ok(format!("{{{}}}", Vec::from_iter(each).join(",")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_and_small_doubles_have_an_exponent() {
        let spelled = [1e14, 1e15, 1e-4, -1.5e-5, f64::NEG_INFINITY].map(|it| float(it, 15));
        assert_eq!(spelled, ["100000000000000", "1e+15", "0.0001", "-1.5e-05", "-Infinity"]);
    }

    #[test]
    fn a_numeric_has_groups_of_four_digits_from_its_point() {
        assert_eq!(numeric("-10002.03"), [0, 3, 0, 1, 0x40, 0, 0, 2, 0, 1, 0, 2, 1, 44]);
    }

    #[test]
    fn a_part_after_a_negative_one_has_its_sign() {
        let spelled = interval(IntervalMonthDayNano::new(-13, 1, 1_500_000_000));
        assert_eq!(spelled, "-1 years -1 mons +1 day 00:00:01.5");
    }
}
