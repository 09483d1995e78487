//! The error for an invalid expression, with its position.

use crate::program::NESTING_MAX;

/// An expression that is rejected at compile time.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}, column {column}: {reason}")]
pub struct ExpressionError {
    /// Starts at 1.
    pub line: usize,
    /// In characters, from 1.
    pub column: usize,
    /// A human-readable description.
    pub reason: String,
}

impl ExpressionError {
    /// Creates an error at byte `at` of `text`.
    pub(crate) fn at(text: &str, at: usize, reason: impl Into<String>) -> Self {
        let before = &text[..text.floor_char_boundary(at)];
        let column = before.chars().rev().take_while(|char| *char != '\n').count() + 1;
        Self { line: before.matches('\n').count() + 1, column, reason: reason.into() }
    }

    /// Converts the parser's first error, without its list of expected tokens.
    pub(crate) fn of_parser(errors: &cel::ParseErrors) -> Self {
        let at_least_one = |number: isize| usize::try_from(number).unwrap_or(1).max(1);
        // The parser has no error type for this, and may wrap the message in debug text.
        if let Some(deep) =
            errors.errors.iter().find(|error| error.msg.contains("Recursion limit of"))
        {
            let reason = format!("it is nested more than {NESTING_MAX} levels deep");
            return Self {
                line: at_least_one(deep.pos.0),
                column: at_least_one(deep.pos.1),
                reason,
            };
        }
        let first = errors.errors.iter().min_by_key(|error| (error.pos.0 < 1, error.pos));
        let Some(first) = first else { return Self::at("", 0, "it is not CEL") };
        let message = first.msg.trim_start_matches("Syntax error: ");
        let quoted =
            message.split(" expecting ").next().and_then(|message| message.split_once('\''));
        let reason = match quoted.map(|(_, token)| token.strip_suffix('\'').unwrap_or(token)) {
            _ if message.len() == first.msg.len() || message.starts_with("missing") => {
                message.replace("'<EOF>'", "the end")
            }
            Some("<EOF>") => "it ends too early".to_owned(),
            Some(token) if token.starts_with('=') => "compare with ==, not with =".to_owned(),
            Some(token) if token.eq_ignore_ascii_case("and") => format!("write && for {token}"),
            Some(token) if token.eq_ignore_ascii_case("or") => format!("write || for {token}"),
            Some(token) => format!("`{token}` is not expected here"),
            None => message.to_owned(),
        };
        Self { line: at_least_one(first.pos.0), column: at_least_one(first.pos.1), reason }
    }

    /// Formats the message with the offending line of `text` and a caret below the position.
    #[must_use]
    pub fn shown_in(&self, text: &str) -> String {
        let line = text.lines().nth(self.line - 1).unwrap_or_default();
        format!("{self}\n  {line}\n  {}^", " ".repeat(self.column - 1))
    }
}
