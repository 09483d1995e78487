//! `percentile_cont` with all digits. DataFusion's rounds the weight of two neighbours to six.

use datafusion::arrow::array::{AsArray, Float64Array};
use datafusion::arrow::datatypes::{DataType, Float64Type};
use datafusion::common::{Result, exec_err};
use datafusion::logical_expr::{Expr, cast};

use super::{function, whole};

/// The value at `fraction` of an array of doubles, without its NULLs.
pub fn of_array(values: Expr, fraction: Expr, is_descending: bool) -> Expr {
    let name = if is_descending { "percentile_descending" } else { "percentile" };
    let takes = [DataType::new_list(DataType::Float64, true), DataType::Float64];
    let udf = function(name, &takes, DataType::Float64, move |arrays| {
        let rows = arrays[0].as_list::<i32>().iter().zip(arrays[1].as_primitive::<Float64Type>());
        let each = rows.map(|(values, fraction)| {
            let (Some(values), Some(fraction)) = (values, fraction) else { return Ok(None) };
            let values = values.as_primitive::<Float64Type>().iter().flatten().collect();
            interpolated(values, fraction, is_descending)
        });
        each.collect::<Result<Float64Array>>()
    });
    udf.call(vec![values, cast(fraction, DataType::Float64)])
}

fn interpolated(mut values: Vec<f64>, fraction: f64, is_descending: bool) -> Result<Option<f64>> {
    if !(0.0..=1.0).contains(&fraction) {
        return exec_err!("percentile value {fraction} is not between 0 and 1");
    }
    let Some(last) = values.len().checked_sub(1) else { return Ok(None) };
    let position = fraction * last as f64;
    let order = |a: &f64, b: &f64| {
        let ascending = a.is_nan().cmp(&b.is_nan()).then(a.total_cmp(b));
        if is_descending { ascending.reverse() } else { ascending }
    };
    let (_, first, rest) = values.select_nth_unstable_by(whole(position).unwrap_or(last), order);
    Ok(Some(match rest.iter().copied().min_by(order) {
        Some(second) if position.fract() > 0.0 => *first + position.fract() * (second - *first),
        _ => *first,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_percentile_lies_between_its_neighbours() {
        let at = |fraction, down| interpolated(vec![9.0, 0.0, 3.0], fraction, down).ok();
        assert_eq!(at(1.0 / 3.0, false), Some(Some(2.0)));
        assert_eq!(at(0.25, true), Some(Some(6.0)));
        assert_eq!(at(1.0, false), Some(Some(9.0)));
        assert_eq!(at(1.5, false), None);
        assert_eq!(interpolated(Vec::new(), 0.5, false).ok(), Some(None));
    }
}
