//! Tests filters and folds as users write them, and generated ones against the plain interpreter.

use std::collections::BTreeSet;

use quipu_batch::{BatchBuilder, Compression, Header, Record, RecordView};
use quipu_event::Event;
use serde_json::{Value as Json, json};

use crate::{Filter, Fold, Outcome};

const DATA: &str = r#"{"amount":120,"rate":0.5,"to":{"city":"Köln"},"items":[1,2,3],"no":null}"#;

fn with_event<T>(data: &str, check: impl FnOnce(&Event<'_>) -> T) -> T {
    let headers = [Header::new("ce_type", "order.paid"), Header::new("x-region", "eu")];
    let record = RecordView {
        offset: 7,
        timestamp_ms: 1_357_035_420_000,
        key: Some(b"ann"),
        value: Some(data.as_bytes()),
        headers: headers[..].into(),
    };
    check(&Event::new(2, record))
}

fn wants(text: &str, data: &str) -> bool {
    let filter = Filter::new(text).unwrap_or_else(|error| panic!("{}", error.shown_in(text)));
    with_event(data, |event| filter.evaluate(event).unwrap().is_wanted())
}

#[test]
fn a_filter_sees_every_part_of_an_event() {
    for text in [
        r#"type == "order.paid" && data.amount > 100"#,
        r#"key in ["ann", "bob"] && partition == 2 && offset >= 7 && subject == null"#,
        r#"headers["x-region"] == "eu" && "x-region" in headers && size(headers) == 2"#,
        r#"time == timestamp("2013-01-01T10:17:00Z") && time.getHours("Europe/Berlin") == 11"#,
        r#"time == timestamp("2013-01-01 11:17:00+01") && timestamp(time) == time"#,
        r#"time + duration("1h") > timestamp("2013-01-01T11:00:00Z")"#,
        r#"data.to.city == "Köln" && data["to"].city.matches("(?i)^k\\w+$")"#,
        "data.amount * data.rate == 60 && data.amount % 7 == 1 && data.rate < 1",
        "data.items.exists(key, key == 3) && data.items.filter(n, n > 1).map(n, n + 1) == [3, 4]",
        "has(data.no) && !has(data.from.city) && type(data.rate) == double && data.items[0] == 1",
    ] {
        assert!(wants(text, DATA), "{text}");
        assert!(!wants(&format!("!({text})"), DATA), "{text}");
    }
}

#[test]
fn the_tags_of_an_event_are_a_list() {
    let event = r#"{"specversion":"1.0","id":"1","source":"s","type":"t","tags":"c:1, s:ada"}"#;
    assert!(wants(r#""s:ada" in tags && tags.exists(tag, tag.startsWith("c:"))"#, event));
    assert!(wants(r#"!("c:1" in tags) && size(tags) == 0"#, DATA));
    assert!(Filter::new(r#"tags == "c:1""#).is_err(), "it could never be true");
}

#[test]
fn an_event_whose_value_is_no_json_has_no_data() {
    for value in ["", "paid", r#"{"amount":120"#, r#"{"amount":120} x"#, &"[".repeat(100_000)] {
        for text in ["data.amount > 1", "!(data.amount > 1)", "has(data.amount)", "data != 1"] {
            assert!(!wants(text, value), "{text}");
        }
        assert!(wants("data.amount > 1 || key == 'ann'", value));
    }
    assert!(wants("data.a == 2", "\u{feff} {\"a\":1,\"\\u0061\":2}\r\n"));
}

#[test]
fn an_invalid_filter_is_rejected_with_its_position() {
    let wrong = [
        ("type = 'a'", "column 6: compare with =="),
        ("type == 'a' and true", "column 13: write && for and"),
        ("type ==", "column 8: it ends too early"),
        ("key == 'ä' &&\n typ == 'a'", "line 2, column 2: `typ` is not known"),
        ("key == 'ää' && state.a", "column 16: `state` is not known"),
        ("key.startswith('a')", "no function `startswith`"),
        ("true && offset", "column 9: a condition is needed, not int"),
        ("time > '2013'", "column 6: `>` does not take timestamp and string"),
        ("time > timestamp('noon')", "column 17"),
        ("key.matches('(')", "the pattern is refused: unclosed group"),
        ("key == 42", "compares text with int"),
        ("headers['n'] > 5", "compares text with int"),
        ("partition != '1'", "compares a number with string"),
        ("time.getHours('Europe/Berlim') == 1", "the time zone \"Europe/Berlim\" is unknown"),
        ("key.matches(type)", "a pattern stands in quotes"),
    ];
    let message =
        wrong.map(|(text, expected)| (Filter::new(text).unwrap_err().to_string(), expected));
    assert!(message.iter().all(|(message, expected)| message.contains(expected)), "{message:#?}");
}

#[test]
fn a_pattern_pays_for_its_repetitions_and_has_does_not_pay_for_the_value() {
    let data = format!(r#"{{"a":"{}","b":[{}1]}}"#, "ab".repeat(100_000), "1,".repeat(2_100_000));
    assert!(wants("has(data.b) && data.a.matches('[ab]{20}')", &data));
    let filter = Filter::new("data.a.matches('[ab]*a[ab]{2000}c')").unwrap();
    assert!(with_event(&data, |event| filter.evaluate(event)).is_err());
}

#[test]
fn no_depth_of_an_expression_exhausts_the_stack() {
    let forms = "(|) [|] size(|) {1:|} |+1 |.a |[0] true?1:| |.map(x,[[[x]]]) [1].all(x,|)";
    for (before, after) in forms.split(' ').filter_map(|form| form.split_once('|')) {
        for depth in [7, 11, 22, 90, 8_000 / (before.len() + after.len())] {
            let text = format!("{}data{} == 1", before.repeat(depth), after.repeat(depth));
            if let Ok(filter) = Filter::new(&text) {
                assert!(depth < 100, "{before}{after}");
                with_event("[1]", |event| filter.evaluate(event).unwrap());
            }
        }
    }
}

#[test]
fn too_deep_brackets_are_refused_in_plain_words() {
    let nested = |depth| format!("{}true{}", "(".repeat(depth), ")".repeat(depth));
    assert!(Filter::new(&nested(24)).is_ok());
    let refused = Filter::new(&nested(25)).unwrap_err();
    assert_eq!(refused.reason, "it is nested more than 24 levels deep");
}

#[test]
fn too_deep_json_is_an_error_where_the_result_depends_on_it() {
    let data = |depth| format!(r#"{{"a":1,"b":{}{}}}"#, "[".repeat(depth), "]".repeat(depth));
    assert!(wants("size(data.b) == 1", &data(127)));
    assert!(wants("data.a == 1 && has(data.b)", &data(128)));
    assert!(wants("size(data.b) == 1 || data.a == 1", &data(128)));
    let filter = Filter::new("size(data.b) == 1").unwrap();
    let error = with_event(&data(128), |event| filter.evaluate(event)).unwrap_err().to_string();
    assert_eq!(error, "the filter reads JSON of more than 127 levels for the event at offset 7");
    let fold = Fold::new("b = size(data.b)").unwrap();
    let error =
        with_event(&data(128), |event| fold.apply(&mut Json::Null, event, &mut BTreeSet::new()))
            .unwrap_err();
    assert!(error.reason.contains("127 levels"), "{error}");
}

#[test]
fn the_work_for_an_event_is_bounded() {
    let long = json!({ "items": Vec::from_iter(0..5_000) }).to_string();
    assert!(wants("data.items.map(n, n * 2).exists(n, n == 9998)", &long));
    let doubled = format!("size([key]{}) > 0", ".map(x, [x, x, x, x, x, x, x, x])".repeat(9));
    for text in ["data.items.all(a, data.items.all(b, a + b >= 0))", &doubled] {
        let filter = Filter::new(text).unwrap();
        assert_eq!(with_event(&long, |event| filter.evaluate(event)).unwrap_err().offset, 7);
    }
    let by_header = Filter::new("data.items[0] == 0 && type == 'other'").unwrap();
    assert!(with_event(&long, |event| by_header.evaluate(event)).unwrap().steps < 20);
}

#[test]
fn the_header_of_a_batch_rules_it_out_only_if_no_record_can_match() {
    let mut batch = BatchBuilder::new(Compression::None, 1_000);
    for timestamp_ms in [5_000, 1_000, 9_000] {
        batch.push(&Record { timestamp_ms, ..Record::default() }).unwrap();
    }
    let header = quipu_batch::verify(&batch.build(None).unwrap()).unwrap();
    let rules_out = |text| Filter::new(text).unwrap().rules_out(1, &header);
    let decided = ["offset > 3", "partition != 1 && data.a", "timestamp > timestamp(10)"];
    assert_eq!(decided.map(rules_out), [true; 3]);
    let open = [
        "offset == 1",
        "offset > 3 || data.a",
        "timestamp >= timestamp(9)",
        "timestamp < timestamp(2)",
        "time > timestamp(10)",
    ];
    assert_eq!(open.map(rules_out), [false; 5]);
}

#[test]
fn a_range_of_timestamps_is_ruled_out_exactly_if_none_of_them_matches() {
    for operator in ["==", "!=", "<", "<=", ">", ">="] {
        for (negation, fraction) in [("", "002"), ("", "0025"), ("!", "002")] {
            let time = format!("timestamp('1970-01-01T00:00:00.{fraction}Z')");
            let filter = Filter::new(&format!("{negation}(timestamp {operator} {time})")).unwrap();
            let by_date = Filter::new(&format!("{negation}(time {operator} {time})")).unwrap();
            let matches = |timestamp_ms| {
                let event = Event::new(0, RecordView { timestamp_ms, ..RecordView::default() });
                let is_wanted = filter.evaluate(&event).unwrap().is_wanted();
                assert_eq!(by_date.evaluate(&event).unwrap().is_wanted(), is_wanted);
                is_wanted
            };
            for range in (0..5).flat_map(|least| (least..5).map(move |most| least..=most)) {
                let is_exact = (operator, fraction) != ("==", "0025");
                let (rules_out, has_match) =
                    (filter.rules_out_timestamps(&range), range.clone().any(matches));
                assert!(if rules_out { !has_match } else { has_match || !is_exact }, "{filter:?}");
            }
        }
    }
    let either = Filter::new("timestamp < timestamp(0) || time < timestamp(0)").unwrap();
    assert!(!either.rules_out_timestamps(&(1..=2)));
}

#[test]
fn a_filter_compares_any_number_of_fields() {
    let each = |form: fn(u8) -> String| Vec::from_iter((0..12).map(form));
    let data = format!("{{{}}}", each(|n| format!(r#""f{n}":{{"a":{n}}}"#)).join(","));
    let filter = each(|n| format!("data.f{n}.a == {n}")).join(" && ");
    assert!(wants(&filter, &data));
    assert!(!wants(&filter, &data.replace(":11}", ":0}")));
}

#[test]
fn generated_filters_decide_as_the_plain_interpreter_does() {
    fn generate(rng: &mut fastrand::Rng, depth: u8) -> String {
        let mut any = |words: &'static str| rng.choice(Vec::from_iter(words.split(' '))).unwrap();
        let left =
            any("key offset data.amount data.rate data.to.city data.no data.gone data.items");
        let operator = any("== != < <= > >=");
        let right = any("7 120 120.0 0.5 'ann' 'L' 'Köln' null 7u true [1] b'L'");
        match rng.u8(0..=depth) {
            0 => format!("{left} {operator} {right}"),
            1 => format!("({} && {})", generate(rng, depth - 1), generate(rng, depth - 1)),
            _ => format!("!({} || {})", generate(rng, depth - 1), generate(rng, depth - 1)),
        }
    }
    let mut plain = cel::Context::default();
    plain.add_variable_from_value("key", "ann");
    plain.add_variable_from_value("offset", 7);
    plain.add_variable("data", serde_json::from_str::<Json>(DATA).unwrap()).unwrap();
    let mut wanted = 0;
    for seed in 0..2_000 {
        let text = generate(&mut fastrand::Rng::with_seed(seed), 3);
        if Filter::new(&text).is_ok() {
            let expected = cel::Program::compile(&text).unwrap().execute(&plain) == Ok(true.into());
            assert_eq!(wants(&text, DATA), expected, "{text}; repeat: cargo test -p quipu-cel");
            wanted += u32::from(expected);
        }
    }
    assert!(wanted > 25, "{wanted}");
}

#[test]
fn a_panic_of_the_interpreter_is_caught() {
    assert_eq!(crate::guard::contained(|| assert!(!crate::catches_panics())), None);
    assert!(!crate::catches_panics());
}

fn folded(fold: &Fold, values: &[&str]) -> Json {
    let mut state = Json::Null;
    for value in values {
        with_event(value, |event| fold.apply(&mut state, event, &mut BTreeSet::new()).unwrap());
    }
    state
}

#[test]
fn the_default_fold_merges_and_null_removes() {
    let values = [r#"{"a":{"b":1,"c":2},"d":[1]}"#, "text", r#"{"a":{"b":null},"d":{"e":null}}"#];
    assert_eq!(folded(&Fold::default(), &values), json!({"a": {"c": 2}, "d": {}}));
}

#[test]
fn rules_count_sum_and_list() {
    let rules =
        "# one\nn += 1\n\nsum += data.a\nall += [data.a]\nmean = state.sum / state.n\nat=time";
    let fold = Fold::new(rules).unwrap();
    let mut state = folded(&fold, &[r#"{"a":1}"#, "{}", r#"{"a":0.5}"#]);
    let at = "2013-01-01T10:17:00Z";
    assert_eq!(state, json!({"n": 3, "sum": 1.5, "all": [1, 0.5], "mean": 0.5, "at": at}));
    let failed =
        with_event(r#"{"a":"x"}"#, |event| fold.apply(&mut state, event, &mut BTreeSet::new()))
            .unwrap_err();
    assert_eq!(failed.to_string(), r#"the rule for `sum` fails: "x" can't be added to 1.5"#);
    let wrong = Fold::new("n += 1\nsum += amount").err().unwrap();
    assert_eq!((wrong.line, wrong.column), (2, 8));
}

#[test]
fn a_filter_tells_why_it_leaves_an_event_out() {
    let outcome = |text, data| {
        with_event(data, |event| Filter::new(text).unwrap().evaluate(event).unwrap().outcome)
    };
    let not_json = Outcome::Unreadable("its data is not JSON".to_owned());
    assert_eq!(outcome("data.amount > 500", DATA), Outcome::False);
    assert_eq!(outcome("data.amout > 1", DATA), Outcome::Undecided);
    for text in ["data.to > 1", "data.amount == '120'", "subject == 'a'"] {
        assert_eq!(outcome(text, DATA), Outcome::Undecided, "{text}");
    }
    for text in ["data.amount == null", "data.amount == 7u", "subject != null"] {
        assert_eq!(outcome(text, DATA), Outcome::False, "{text}");
    }
    let structured =
        r#"{"specversion":"1.0","id":"1","source":"s","type":"t","time":"noon","a":"b"}"#;
    assert_eq!(outcome("headers['ce_a'] == 'b'", structured), Outcome::True);
    for text in ["time > timestamp(0)", "time <= timestamp(0)"] {
        assert!(matches!(outcome(text, structured), Outcome::Unreadable(_)), "{text}");
    }
    assert_eq!(outcome("data.amount > 1", "paid"), not_json);
    assert_eq!(outcome("has(data.amount)", "paid"), not_json);
    assert_eq!(outcome("data.amount > 1 && type == 'other'", "paid"), Outcome::False);
    for text in ["timestamp(data.to.city) < time", "time.getHours(data.to.city) == 1"] {
        assert!(matches!(outcome(text, DATA), Outcome::Unreadable(_)), "{text}");
    }
}

#[test]
fn a_fold_names_the_rules_that_never_applied() {
    let fold = Fold::new("n += 1\nsum = state.sum + data.a\ntypo += data.b\na = data.a").unwrap();
    let (mut state, mut applied) = (Json::Null, BTreeSet::new());
    let errors = [r#"{"a":1}"#, "text"]
        .map(|data| with_event(data, |event| fold.apply(&mut state, event, &mut applied).unwrap()));
    assert_eq!(errors, [None, Some(quipu_event::EventError::NotJson)]);
    assert_eq!(fold.unapplied(&applied), ["sum = state.sum + data.a", "typo += data.b"]);
}
