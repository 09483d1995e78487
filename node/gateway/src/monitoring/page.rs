//! Writes gauges in Prometheus's text format. `prometheus-client` does not escape the values of
//! labels, which here are names that users choose.

use std::fmt::Write as _;

use node_runtime::limits;

#[derive(Default)]
pub(super) struct Page {
    text: String,
    /// The series beyond [`limits::CLUSTER_METRIC_SERIES_MAX`].
    pub(super) dropped: usize,
}

impl Page {
    /// Adds the gauge `quipu_NAME`, unless it has no series.
    pub(super) fn gauge<'a, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        labels: [&str; N],
        series: impl IntoIterator<Item = ([&'a str; N], f64)>,
    ) {
        let mut series = Vec::from_iter(series);
        if series.is_empty() {
            return;
        }
        series.sort_by(|one, other| other.1.total_cmp(&one.1));
        self.dropped += series.split_off(series.len().min(limits::CLUSTER_METRIC_SERIES_MAX)).len();
        self.line(format_args!("# HELP quipu_{name} {help}\n# TYPE quipu_{name} gauge"));
        for (values, value) in series {
            let pairs = labels.iter().zip(values).map(|(label, value)| {
                let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
                format!("{label}=\"{value}\"")
            });
            let pairs = Vec::from_iter(pairs).join(",");
            let pairs = if N == 0 { pairs } else { format!("{{{pairs}}}") };
            self.line(format_args!("quipu_{name}{pairs} {value}"));
        }
    }

    pub(super) fn value(&mut self, name: &str, help: &str, value: f64) {
        self.gauge(name, help, [], [([], value)]);
    }

    pub(super) fn text(self) -> String {
        self.text
    }

    fn line(&mut self, line: std::fmt::Arguments<'_>) {
        writeln!(self.text, "{line}").expect("a string takes all");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_stays_the_value_of_its_label() {
        let mut page = Page::default();
        page.gauge("lag", "Lag.", ["group"], [(["a\"} 1\n\\"], 2.5)]);
        page.gauge("unknown", "No series.", ["group"], []);
        page.value("age", "Age.", 1.0);
        let lines = Vec::from_iter(page.text.lines().filter(|line| !line.starts_with('#')));
        assert_eq!(lines, [r#"quipu_lag{group="a\"} 1\n\\"} 2.5"#, "quipu_age 1"]);
        assert!(!page.text.contains("unknown"));
    }

    #[test]
    fn the_smallest_series_beyond_the_limit_are_dropped_and_counted() {
        let mut page = Page::default();
        let values = (0_u16..).take(limits::CLUSTER_METRIC_SERIES_MAX + 2).map(f64::from);
        page.gauge("lag", "Lag.", ["group"], values.map(|value| (["g"], value)));
        assert_eq!(page.dropped, 2);
        assert!(page.text().ends_with("} 2\n"));
    }
}
