//! Sets the `date` header of every response from the node's own clock.
//!
//! The HTTP library would use the system clock, which would make simulations irreproducible: the
//! header's encoded size, and so the bytes on every connection, would depend on the real time.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use http::header::{DATE, HeaderValue};
use http::{HeaderMap, Response};
use parking_lot::Mutex;
use tower::util::MapResponseLayer;

use node_runtime::env::Clock;

/// Caches the header's value for one second.
struct DateHeader {
    clock: Arc<dyn Clock>,
    cached: Mutex<(u64, HeaderValue)>,
}

impl DateHeader {
    fn now(&self) -> HeaderValue {
        let second = self.clock.now_ms() / 1_000;
        let mut cached = self.cached.lock();
        if cached.0 != second
            && let Some(date) = header_of(second)
        {
            *cached = (second, date);
        }
        cached.1.clone()
    }
}

/// `None` past the year 9999.
fn header_of(second: u64) -> Option<HeaderValue> {
    /// The first second of the year 10000, which the format can't represent.
    const SECOND_END: u64 = 253_402_300_800;
    let time =
        UNIX_EPOCH + Duration::from_secs(Some(second).filter(|second| *second < SECOND_END)?);
    HeaderValue::from_str(&httpdate::fmt_http_date(time)).ok()
}

/// Returns a layer that adds the header to every response.
pub(crate) fn layer<B>(
    clock: Arc<dyn Clock>,
) -> MapResponseLayer<impl Fn(Response<B>) -> Response<B> + Clone> {
    let first = header_of(0).expect("1970 is before 10000");
    let header = Arc::new(DateHeader { clock, cached: Mutex::new((0, first)) });
    MapResponseLayer::new(move |mut response: Response<B>| {
        let headers: &mut HeaderMap = response.headers_mut();
        headers.insert(DATE, header.now());
        response
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Fixed(u64);

    impl Clock for Fixed {
        fn now_ms(&self) -> u64 {
            self.0
        }
    }

    fn date_at(ms: u64) -> HeaderValue {
        let cached = Mutex::new((0, header_of(0).expect("1970")));
        DateHeader { clock: Arc::new(Fixed(ms)), cached }.now()
    }

    #[test]
    fn the_date_is_that_of_the_given_clock() {
        assert_eq!(date_at(1_795_000_000_999), "Wed, 18 Nov 2026 11:06:40 GMT");
    }

    #[test]
    fn a_clock_beyond_all_dates_does_no_harm() {
        assert_eq!(date_at(u64::MAX), "Thu, 01 Jan 1970 00:00:00 GMT");
    }
}
