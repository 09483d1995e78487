//! Fetches an issuer's endpoints and key set, by OpenID Connect Discovery.

use std::sync::Arc;

use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, USER_AGENT};
use http::{Request, StatusCode};
use quipu_secure::{Credentials, Secret, web};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use node_runtime::config::IssuerConfig;
use node_runtime::env::Network;
use node_runtime::limits;

/// The client of one issuer.
pub(crate) struct Api {
    pub(crate) config: IssuerConfig,
    pub(crate) network: Arc<dyn Network>,
}

/// What an issuer publishes. A node stores it as JSON.
#[derive(PartialEq, Serialize, Deserialize)]
pub(crate) struct Published {
    pub(crate) issuer: String,
    pub(crate) endpoints: Option<Endpoints>,
    pub(crate) keys: Value,
}

/// Where a browser signs in. Invariant: each URL has TLS or is on loopback.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoints {
    pub authorization_endpoint: String,
    pub token_endpoint: String,
    pub end_session_endpoint: Option<String>,
}

impl Api {
    pub(crate) async fn fetch(&self) -> Result<Published, String> {
        let IssuerConfig { url, keys_url, client_id, .. } = &self.config;
        let discovered = match (keys_url, client_id) {
            (Some(_), None) => Value::Null,
            // With its own URL for the keys, a node may be unable to reach the public one.
            (Some(_), Some(_)) => self.discover().await.unwrap_or_default(),
            (None, _) => self.discover().await?,
        };
        let keys_url = keys_url.as_deref().or(discovered["jwks_uri"].as_str());
        let keys = self.get(keys_url.ok_or("its configuration has no jwks_uri")?).await?;
        let endpoints = Endpoints::deserialize(&discovered).ok().filter(|it| {
            let all = [&it.authorization_endpoint, &it.token_endpoint].into_iter();
            all.chain(&it.end_session_endpoint).all(|url| web::is_protected(url))
        });
        Ok(Published { issuer: url.clone(), endpoints, keys })
    }

    async fn discover(&self) -> Result<Value, String> {
        let own = &self.config.url;
        let url = format!("{}/.well-known/openid-configuration", own.trim_end_matches('/'));
        let discovered = self.get(&url).await?;
        match discovered["issuer"].as_str() {
            Some(issuer) if issuer == own => Ok(discovered),
            other => Err(format!(
                "it calls itself {}; url must be exactly that",
                crate::quoted(other.unwrap_or_default())
            )),
        }
    }

    async fn get(&self, url: &str) -> Result<Value, String> {
        if !web::is_protected(url) {
            return Err(format!("{} has no TLS", crate::quoted(url)));
        }
        let mut request = Request::get(url).header(ACCEPT, "application/json, */*");
        if let Some(file) = &self.config.token_file {
            let token = Secret::read(file).map_err(|error| error.to_string())?;
            request = request.header(AUTHORIZATION, Credentials::Token(token).to_header().expose());
        }
        let request = request.header(USER_AGENT, "quipud").body(Bytes::new());
        let connect = |address| self.network.connect(address);
        let authority = self.config.authority.as_deref();
        let request = request.map_err(|error| format!("{url}: {error}"))?;
        let sent = web::send(request, connect, authority, limits::ISSUER_ANSWER_BYTES_MAX).await;
        let response = sent.map_err(|error| format!("{url}: {error}"))?;
        match response.status() {
            StatusCode::OK => {
                serde_json::from_slice(response.body()).map_err(|_| format!("{url} is no JSON"))
            }
            status => Err(format!("{url} answers {status}")),
        }
    }
}
