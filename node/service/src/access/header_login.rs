//! Logs in by a request's headers, for gRPC and HTTP. A connection caches its last login, so a
//! password is not hashed for each call.

use std::sync::Arc;

use futures::FutureExt as _;
use http::{HeaderMap, HeaderValue};
use quipu_secure::Credentials;
use tokio::sync::Mutex;

use crate::RequestContext;
use crate::error::ApiError;
use node_runtime::config::Security;
use node_runtime::env::ConnectionInfo;

/// The values of the `authorization` and client id headers.
type LoginHeaders = [Option<HeaderValue>; 2];

/// A connection, with its last login.
pub struct HeaderLogin {
    pub connection: ConnectionInfo,
    last: Mutex<Option<(LoginHeaders, Arc<RequestContext>)>>,
}

impl HeaderLogin {
    pub fn new(connection: ConnectionInfo) -> Self {
        Self { connection, last: Mutex::default() }
    }

    /// Returns the context of the caller that has sent `headers`.
    pub async fn ctx(
        &self,
        node: &RequestContext,
        headers: &HeaderMap,
    ) -> Result<Arc<RequestContext>, ApiError> {
        let login_headers =
            ["authorization", quipu_proto::CLIENT_ID].map(|name| headers.get(name).cloned());
        let mut last = self.last.lock().await;
        if let Some((_, ctx)) = last.as_ref().filter(|(before, _)| *before == login_headers) {
            match ctx.check_login() {
                Err(error) if !error.retriable() => {}
                checked => return checked.map(|()| ctx.clone()),
            }
        }
        let [login, client] =
            login_headers.each_ref().map(|value| value.as_ref().map(HeaderValue::as_bytes));
        let anonymous = node.for_connection(&self.connection, client.unwrap_or_default(), false);
        // Without security, the header may be meant for a proxy.
        let ctx = match login.filter(|_| node.security_mode() > Security::Off) {
            Some(login) => anonymous.log_in(Credentials::of_header(login)).boxed().await?,
            None => anonymous.log_in_by_certificate().boxed().await?,
        };
        Ok(last.insert((login_headers, ctx)).1.clone())
    }
}
