//! Aligned tables without borders, so that `cut` and `grep` work on them.

use comfy_table::{CellAlignment, ContentArrangement, Table, presets};

/// A column's name and kind. Numbers are right-aligned.
#[derive(Debug, Clone, Copy)]
pub enum Column {
    Text(&'static str),
    Number(&'static str),
}

/// Formats rows under their column names. The text ends with a line feed.
pub fn table(columns: &[Column], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(columns.iter().map(|column| match column {
        Column::Text(name) | Column::Number(name) => name.to_uppercase(),
    }));
    for row in rows {
        table.add_row(row);
    }
    for (index, column) in columns.iter().enumerate() {
        if let Some(laid_out) = table.column_mut(index) {
            laid_out.set_padding((0, 2));
            if matches!(column, Column::Number(_)) {
                laid_out.set_cell_alignment(CellAlignment::Right);
            }
        }
    }
    table.trim_fmt() + "\n"
}

/// Formats a count with thousands separators: `12,134`.
pub fn grouped(count: u64) -> String {
    let digits = count.to_string();
    let mut out = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

/// Formats a size in the largest binary unit in which it is at least 1.
pub fn bytes(count: u64) -> String {
    const UNITS: [(&str, u32); 4] = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];
    match UNITS.iter().find(|(_, shift)| count >> shift > 0) {
        None => format!("{count} B"),
        Some((unit, shift)) => {
            let tenths = (u128::from(count) * 10) >> shift;
            format!("{}.{} {unit}", tenths / 10, tenths % 10)
        }
    }
}

/// Placeholder for a cell without a value.
pub const NONE: &str = "-";

/// Milliseconds since 1970 as a time in UTC, to the second.
pub fn time(ms: Option<u64>) -> String {
    let time = ms.and_then(|ms| jiff::Timestamp::from_second((ms / 1_000).cast_signed()).ok());
    time.map_or_else(|| NONE.to_owned(), |time| time.to_string())
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    #[test]
    fn columns_line_up_and_numbers_stand_to_the_right() {
        let columns = [Column::Text("topic"), Column::Number("records"), Column::Text("leader")];
        let rows = [["flights", "12,134", "node 1"], ["a", "7", "-"]]
            .map(|row| row.map(str::to_owned).to_vec());
        expect![[r#"
            TOPIC    RECORDS  LEADER
            flights   12,134  node 1
            a              7  -
        "#]]
        .assert_eq(&table(&columns, rows));
    }

    #[test]
    fn thousands_are_set_apart() {
        for (count, text) in [(0, "0"), (999, "999"), (1_000, "1,000"), (12_345_678, "12,345,678")]
        {
            assert_eq!(grouped(count), text);
        }
    }

    #[test]
    fn bytes_take_the_unit_that_fits() {
        assert_eq!(bytes(0), "0 B");
        assert_eq!(bytes(1_023), "1023 B");
        assert_eq!(bytes(1_536), "1.5 KiB");
        assert_eq!(bytes(u64::MAX), "16777215.9 TiB");
    }
}
