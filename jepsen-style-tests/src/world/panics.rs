//! Captures the first panic's message, because turmoil reports only that a host's task panicked.

use std::panic;

use parking_lot::Mutex;

static FIRST: Mutex<Option<String>> = Mutex::new(None);

/// Installs the panic hook for the rest of the process.
pub(super) fn remember() {
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        let message = panic.payload_as_str().unwrap_or("(no message)");
        let location = panic.location().map(ToString::to_string).unwrap_or_default();
        let mut first = FIRST.lock();
        if first.is_none() {
            *first = Some(format!("{message}, at {location}"));
        }
        drop(first);
        print(panic);
    }));
}

/// The message and location of the first panic.
pub(super) fn first() -> String {
    let first = FIRST.lock();
    first.clone().unwrap_or_else(|| "something panicked without a word".to_owned())
}
