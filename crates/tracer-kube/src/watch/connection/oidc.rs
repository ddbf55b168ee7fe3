//! Refreshes the token of a kubeconfig's `auth-provider: oidc`, as kubectl does (client-go, `plugin/pkg/client/auth/oidc`).
//!
//! kube's feature `oidc` does not store the new tokens. Many issuers accept a refresh token only once, so it would log
//! the user's kubectl out.

use super::describe_with_causes;
use super::kubeconfig::cluster_config;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use http_body_util::{BodyExt, Limited};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::http::request::Builder;
use hyper::{Request, StatusCode, Uri};
use kube::Client;
use kube::config::{AuthProviderConfig, Cluster};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use std::collections::HashMap;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};
use tracer_system::clock;
use tracer_text::message;
use tracing::warn;

/// A token is renewed this number of seconds before it expires.
const EXPIRY_MARGIN: i64 = 10;
const TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESPONSE: usize = 1 << 20;
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

type Settings = HashMap<String, String>;

/// Replaces an expired or missing ID token in `provider`, and in the kubeconfig `file`.
pub(super) async fn refresh_if_expired(provider: &mut AuthProviderConfig, file: &Path) -> Result<(), String> {
    let is_valid =
        |token: &String| read_expiry(token).is_none_or(|end| end > clock::wall().as_second() + EXPIRY_MARGIN);
    if provider.name != "oidc"
        || provider.config.get("id-token").filter(|token| !token.is_empty()).is_some_and(is_valid)
    {
        return Ok(());
    }
    let response = tokio::time::timeout(TIMEOUT, request_tokens(&provider.config)).await;
    let response = response.map_err(|_| format!("the issuer did not answer within {TIMEOUT:?}"))??;
    let token = |name: &str| response[name].as_str().filter(|token| !token.is_empty()).map(str::to_owned);
    let mut replaced = Vec::new();
    for (key, new) in [("id-token", token("id_token")), ("refresh-token", token("refresh_token"))] {
        let Some(new) = new else { continue };
        let old = provider.config.insert(key.to_owned(), new.clone());
        replaced.extend(old.filter(|old| !old.is_empty() && *old != new).map(|old| (key, old, new)));
    }
    if let Err(error) = store_tokens(file, &replaced) {
        warn!("cannot store the new OIDC tokens in {}: {error}; you may have to log in again", file.display());
    }
    token("id_token").map(drop).ok_or_else(|| "the issuer returned no id_token".to_owned())
}

/// Returns the claim `exp` of a JSON Web Token.
fn read_expiry(token: &str) -> Option<i64> {
    let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?.trim_end_matches('=')).ok()?;
    serde_json::from_slice::<Value>(&claims).ok()?["exp"].as_i64()
}

async fn request_tokens(settings: &Settings) -> Result<Value, String> {
    let setting = |key: &str| {
        settings.get(key).filter(|value| !value.is_empty()).ok_or_else(|| format!("the kubeconfig has no {key}"))
    };
    let encoded = |key: &str| setting(key).map(|value| utf8_percent_encode(value, ESCAPED).to_string());
    let (id, secret) = (encoded("client-id")?, encoded("client-secret").unwrap_or_default());
    let form = format!("grant_type=refresh_token&refresh_token={}", encoded("refresh-token")?);
    let discovery = format!("{}/.well-known/openid-configuration", setting("idp-issuer-url")?.trim_end_matches('/'));
    let (status, metadata) = send(settings, &discovery, Request::builder(), String::new()).await?;
    let endpoint = metadata["token_endpoint"].as_str();
    let endpoint = endpoint.ok_or_else(|| format!("{} has no token_endpoint ({status})", message(&discovery)))?;
    let post = || Request::builder().method("POST").header(CONTENT_TYPE, "application/x-www-form-urlencoded");
    // An issuer takes the client's credentials either in a header or in the form.
    let basic = format!("Basic {}", STANDARD.encode(format!("{id}:{secret}")));
    let mut response = send(settings, endpoint, post().header(AUTHORIZATION, basic), form.clone()).await?;
    if !response.0.is_success() {
        let secret = if secret.is_empty() { secret } else { format!("&client_secret={secret}") };
        response = send(settings, endpoint, post(), format!("{form}&client_id={id}{secret}")).await?;
    }
    match response {
        (status, tokens) if status.is_success() => Ok(tokens),
        (status, body) => {
            Err(format!("the issuer answered {status} {}", message(body["error"].as_str().unwrap_or(""))))
        }
    }
}

/// Returns the status and the JSON of the response. Any other body is null.
async fn send(settings: &Settings, url: &str, request: Builder, body: String) -> Result<(StatusCode, Value), String> {
    let fail = |error: &(dyn std::error::Error + 'static)| {
        format!("cannot reach {}: {}", message(url), message(&describe_with_causes(error)))
    };
    let parsed: Uri = url.parse().map_err(|error| fail(&error))?;
    let setting = |key: &str| settings.get(key).filter(|value| !value.is_empty()).cloned();
    let cluster = Cluster {
        server: parsed.scheme().zip(parsed.authority()).map(|(scheme, authority)| format!("{scheme}://{authority}")),
        certificate_authority: setting("idp-certificate-authority"),
        certificate_authority_data: setting("idp-certificate-authority-data"),
        ..Cluster::default()
    };
    let mut config = cluster_config(&cluster)?;
    config.default_retry = false;
    let client = Client::try_from(config).map_err(|error| fail(&error))?;
    let request = request.uri(parsed.path_and_query().map_or("/", |path| path.as_str())).body(body.into_bytes().into());
    let response = client.send(request.map_err(|error| fail(&error))?).await.map_err(|error| fail(&error))?;
    let status = response.status();
    let body = Limited::new(response.into_body(), MAX_RESPONSE).collect().await.map_err(|error| fail(&*error))?;
    Ok((status, serde_json::from_slice(&body.to_bytes()).unwrap_or_default()))
}

/// Replaces the old tokens in the text of the file, so that the rest of it stays as it is. Takes kubectl's lock.
fn store_tokens(file: &Path, replaced: &[(&str, String, String)]) -> io::Result<()> {
    if replaced.is_empty() {
        return Ok(());
    }
    let mut lock = file.as_os_str().to_owned();
    lock.push(".lock");
    fs::File::create_new(&lock)?;
    let result = fs::read_to_string(file).and_then(|text| {
        let replace = |text: String, (key, old, new): &(&str, String, String)| replace_value(&text, key, old, new);
        let text = replaced.iter().try_fold(text, replace);
        fs::write(file, text.ok_or_else(|| io::Error::other("it does not have the old tokens as plain text"))?)
    });
    result.and(fs::remove_file(&lock))
}

/// Replaces the value `old` of each `key` in YAML or JSON. Returns `None` if there is none.
fn replace_value(text: &str, key: &str, old: &str, new: &str) -> Option<String> {
    let is_quote = |c: char| c == '"' || c == '\'';
    let (mut changed, mut copied) = (String::new(), 0);
    for (start, _) in text.match_indices(old) {
        let (before, after) = (&text[..start], &text[start + old.len()..]);
        let has_key = before.trim_end_matches(|c: char| is_quote(c) || c == ':' || c.is_whitespace()).ends_with(key);
        let is_whole = after.chars().next().is_none_or(|c| is_quote(c) || c.is_whitespace() || c == ',' || c == '}');
        if has_key && is_whole {
            // A JSON string is valid in both formats, whatever the issuer has put into the token.
            let quote = usize::from(before.ends_with(is_quote) && after.starts_with(is_quote));
            changed.extend([&text[copied..start - quote], &Value::from(new).to_string()]);
            copied = start + old.len() + quote;
        }
    }
    (copied > 0).then(|| changed + &text[copied..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaces_only_the_value_of_the_key() {
        for (text, expected) in [
            ("name: r1\nrefresh-token: r1\n", Some("name: r1\nrefresh-token: \"a\\\"b\"\n")),
            ("{refresh-token: 'r1', id: r1}", Some("{refresh-token: \"a\\\"b\", id: r1}")),
            (r#"{"refresh-token":"r1"}"#, Some(r#"{"refresh-token":"a\"b"}"#)),
            ("refresh-token: r12", None),
        ] {
            assert_eq!(replace_value(text, "refresh-token", "r1", "a\"b").as_deref(), expected, "{text}");
        }
    }
}
