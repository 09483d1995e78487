//! Keeps other sites from using a visitor's browser against the cluster, also without logins.
//!
//! A browser names the calling site in `Origin` or `Sec-Fetch-Site`. A site that points its own DNS
//! name at a node (DNS rebinding) is the same origin for the browser, and only `Host` shows it.

use std::net::IpAddr;

use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use quipu_client::ErrorCode;

use node_runtime::config::{LoginMethod, NodeConfig, Security};
use node_service::ApiResult;
use node_service::error::ApiError;

/// Suffixes under which nobody can register a public name.
const PRIVATE_SUFFIXES: [&str; 4] = [".localhost", ".local", ".internal", ".svc"];

const CONTENT_POLICY: &str =
    "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

pub(crate) struct SitePolicy {
    origins: Vec<String>,
    /// `None` if every call needs a login, which a rebinding site does not have.
    hosts: Option<Vec<String>>,
}

impl SitePolicy {
    pub(crate) fn of(config: &NodeConfig) -> SitePolicy {
        let origins = config.api_origins.clone();
        let listed = origins.iter().filter_map(|origin| host_of(origin.split_once("://")?.1));
        let listeners = config.grpc_listeners().into_iter().chain(config.kafka_listeners());
        let advertised = listeners.map(|listener| listener.advertise.host().to_ascii_lowercase());
        let is_open = config.security.mode < Security::Require
            || config.security.logins.api.has(LoginMethod::Anonymous);
        let hosts = is_open.then(|| listed.chain(advertised).collect());
        SitePolicy { origins, hosts }
    }

    /// Returns the request's origin if it is a listed one. Other sites may link to the console.
    pub(crate) fn check(
        &self,
        headers: &HeaderMap,
        is_call: bool,
    ) -> ApiResult<Option<HeaderValue>> {
        let text = |name| headers.get(name).map(|value| value.to_str().unwrap_or("?"));
        let denied = |what: String| {
            let message = format!("{what}; add its URL to the node's setting api-origins");
            Err(ApiError::new(ErrorCode::PermissionDenied, message))
        };
        let (host, origin) = (text("host"), text("origin"));
        if let Some(host) = host.filter(|host| !self.answers_to(host)) {
            return denied(format!("this node does not know itself as {host}"));
        }
        if origin.is_some_and(|origin| self.origins.iter().any(|listed| listed == origin)) {
            return Ok(headers.get(header::ORIGIN).cloned());
        }
        let is_own = match (text("sec-fetch-site"), origin) {
            (Some(site), _) => matches!(site, "same-origin" | "none"),
            // A webhook's sender gives its DNS name. A browser's origin has a scheme, or is `null`.
            (None, Some(origin)) if origin.contains('.') && !origin.contains(':') => true,
            (None, Some(origin)) => origin.split_once("://").is_some_and(|it| Some(it.1) == host),
            (None, None) => true,
        };
        if is_own || !is_call {
            return Ok(None);
        }
        denied(format!("a page of {} may not call this API", origin.unwrap_or("another site")))
    }

    fn answers_to(&self, authority: &str) -> bool {
        let Some(known) = &self.hosts else { return true };
        host_of(authority).is_some_and(|host| {
            !host.contains('.')
                || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
                || PRIVATE_SUFFIXES.iter().any(|suffix| host.ends_with(suffix))
                || known.contains(&host)
        })
    }
}

/// Whether a page's script has sent the request.
pub(crate) fn is_of_script(headers: &HeaderMap) -> bool {
    headers.get("sec-fetch-dest").is_some_and(|destination| destination == "empty")
}

/// Answers the CORS preflight of a listed origin.
pub(crate) fn preflight(request: &HeaderMap) -> Response {
    let fixed = [
        (header::ACCESS_CONTROL_ALLOW_METHODS, "GET, POST, PATCH, DELETE"),
        (header::ACCESS_CONTROL_MAX_AGE, "600"),
    ];
    let names = request.get(header::ACCESS_CONTROL_REQUEST_HEADERS).cloned();
    let names = names.map(|names| [(header::ACCESS_CONTROL_ALLOW_HEADERS, names)]);
    (StatusCode::NO_CONTENT, fixed, names, ()).into_response()
}

/// Lets a page also call the origins of these URLs.
pub(crate) fn allow_connections(response: &mut Response, urls: impl Iterator<Item = String>) {
    let origin = |url: String| {
        let uri: Uri = url.parse().ok()?;
        let origin = format!(" {}://{}", uri.scheme_str()?, uri.authority()?);
        (!origin.contains([';', ',', '*'])).then_some(origin)
    };
    let origins = String::from_iter(urls.filter_map(origin));
    if !origins.is_empty()
        && let Ok(policy) = format!("{CONTENT_POLICY}; connect-src 'self'{origins}").parse()
    {
        response.headers_mut().insert(header::CONTENT_SECURITY_POLICY, policy);
    }
}

pub(crate) fn add_headers(
    response: &mut Response,
    origin: Option<HeaderValue>,
    is_of_script: bool,
) {
    let needs_login = response.status() == StatusCode::UNAUTHORIZED;
    let headers = response.headers_mut();
    headers
        .entry(header::CONTENT_SECURITY_POLICY)
        .or_insert(HeaderValue::from_static(CONTENT_POLICY));
    let mut add = |name, value| headers.append(name, HeaderValue::from_static(value));
    add(header::CACHE_CONTROL, "no-store");
    add(header::X_CONTENT_TYPE_OPTIONS, "nosniff");
    // For `Basic`, a browser would show its own dialog over the page's.
    if needs_login && !is_of_script {
        add(header::WWW_AUTHENTICATE, r#"Basic realm="quipu", charset="UTF-8""#);
    }
    if needs_login {
        add(header::WWW_AUTHENTICATE, r#"Bearer realm="quipu""#);
    }
    if let Some(origin) = origin {
        add(header::ACCESS_CONTROL_EXPOSE_HEADERS, "ETag, Retry-After, Quipu-Token");
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    }
}

fn host_of(authority: &str) -> Option<String> {
    Some(authority.parse::<Authority>().ok()?.host().trim_end_matches('.').to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_nodes_own_pages_and_listed_ones_may_call() {
        let api_origins = vec!["https://app.example".to_owned()];
        let policy = SitePolicy::of(&NodeConfig { api_origins, ..NodeConfig::default() });
        for (headers, may_call) in [
            ("host=127.0.0.1:9600", true),
            ("host=[::1]:9600", true),
            ("host=quipu:9600 origin=http://quipu:9600", true),
            ("host=quipu.default.svc.cluster.local", true),
            ("host=App.Example", true),
            ("host=localhost origin=https://app.example sec-fetch-site=cross-site", true),
            ("host=localhost origin=eventgrid.azure.net", true),
            ("host=rebound.example origin=eventgrid.azure.net", false),
            ("host=rebound.example:9600", false),
            ("host=127.0.0.1.example origin=http://127.0.0.1.example", false),
            ("host=localhost:9600 origin=http://localhost:8080", false),
            ("host=localhost origin=null", false),
            ("host=localhost origin=http://app.example", false),
            ("host=localhost sec-fetch-site=same-site", false),
        ] {
            let pairs = headers.split(' ').filter_map(|pair| pair.split_once('='));
            let map = pairs.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
            assert_eq!(policy.check(&map.collect(), true).is_ok(), may_call, "{headers}");
        }
    }
}
