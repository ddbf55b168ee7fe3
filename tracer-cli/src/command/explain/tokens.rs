//! Reads the JSON Web Tokens of a request, and verifies them with the keys in RequestAuthentications.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ring::hmac::{self, HMAC_SHA256, HMAC_SHA384, HMAC_SHA512};
use ring::signature::{
    self, RSA_PKCS1_2048_8192_SHA256, RSA_PKCS1_2048_8192_SHA384, RSA_PKCS1_2048_8192_SHA512, RsaParameters,
    RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm,
};
use serde::Deserialize;
use serde_json::{Map, Value};
use std::collections::BTreeSet;
use tracer_istio::mesh::facts::JwtRule;
use tracer_istio::mesh::index::Index;
use tracer_istio::mesh::request::{RequestHead, Token};
use tracer_istio::net::Name;
use tracer_text::{pattern, read_json};

/// The tolerance in seconds with which Envoy checks a token's start and expiry times (`clock_skew_seconds`).
const CLOCK_SKEW: i64 = 60;

/// A signature algorithm that Envoy supports, but the crate `ring` does not.
const UNSUPPORTED_ALGORITHM: &str = "ES512";

/// The claims that Envoy always reads as lists of words (`policy_applier.go buildSpaceDelimitedClaims`).
const WORD_LISTS: [&str; 2] = ["permission", "scope"];

#[derive(Deserialize)]
struct TokenHeader {
    alg: String,
    #[serde(default)]
    kid: Option<String>,
}

/// A JSON Web Key Set.
#[derive(Deserialize)]
struct KeySet {
    keys: Vec<Key>,
}

#[derive(Deserialize)]
struct Key {
    #[serde(default)]
    kid: Option<String>,
    #[serde(default)]
    alg: Option<String>,
    /// The type of the key, such as `RSA`. `oct` stands for HMAC.
    #[serde(default)]
    kty: String,
    /// The secret of an HMAC key.
    #[serde(default)]
    k: String,
    /// The modulus of an RSA key.
    #[serde(default)]
    n: String,
    /// The exponent of an RSA key.
    #[serde(default)]
    e: String,
    /// The x coordinate of an elliptic curve key. For EdDSA, this is the whole key.
    #[serde(default)]
    x: String,
    /// The y coordinate of an elliptic curve key.
    #[serde(default)]
    y: String,
}

/// Returns the tokens of the request. Each RequestAuthentication in `index` specifies where to look for a token, for
/// example in a header. Tokens that cannot be parsed are skipped.
pub(super) fn read_tokens(index: &Index, request: &RequestHead) -> Vec<Token> {
    if request.headers.is_empty() && !request.path.contains('?') {
        return Vec::new();
    }
    let rules: Vec<_> = index.all_request_authentications().flat_map(|policy| &policy.rules).collect();
    let texts: BTreeSet<String> = rules.iter().filter_map(|rule| rule.find_token_text(request)).collect();
    let keys: BTreeSet<&Name> = rules.iter().filter_map(|rule| rule.keys.as_ref()).collect();
    let read = |text: &String| {
        let finds_it = |rule: &&&JwtRule| rule.find_token_text(request).as_ref() == Some(text);
        read_token(text, &keys, &rules.iter().filter(finds_it).copied().collect::<Vec<_>>())
    };
    texts.iter().filter_map(read).collect()
}

/// Parses `text` as a token, and verifies it with each of the `key_sets`. The argument `rules` has the JWT rules that
/// would extract this token from the request.
fn read_token(text: &str, key_sets: &BTreeSet<&Name>, rules: &[&JwtRule]) -> Option<Token> {
    let (signed, signature) = text.rsplit_once('.')?;
    let (header, payload) = signed.split_once('.')?;
    let header: TokenHeader = read_json(&decode(header)?).ok()?;
    let claims: Map<String, Value> = read_json(&decode(payload)?).ok()?;
    let signature = decode(signature)?;
    let is_signed_by = |keys: &&&Name| verify(keys, &header, signed.as_bytes(), &signature);
    // Envoy refuses a token if one of the following claims has the wrong type (`Jwt::parseFromString`).
    let text_claim = |name: &str| claims.get(name).map_or(Some(Name::default()), |text| text.as_str().map(pattern));
    let time_claim = |name: &str| {
        let seconds = claims.get(name).map_or(Some(0.0), Value::as_f64)?;
        // Envoy also accepts fractions of a second, and ignores them.
        (seconds >= 0.0).then_some(seconds as i64)
    };
    let (issuer, subject, _id) = (text_claim("iss")?, text_claim("sub")?, text_claim("jti")?);
    let (start, end, _issued) = (time_claim("nbf")?, time_claim("exp")?, time_claim("iat")?);
    let audiences = match claims.get("aud") {
        None => Vec::new(),
        Some(Value::String(text)) => vec![pattern(text)],
        Some(Value::Array(texts)) => {
            texts.iter().map(|text| text.as_str().map(pattern)).collect::<Option<Vec<Name>>>()?
        }
        Some(_) => return None,
    };
    let now = jiff::Timestamp::now().as_second();
    let of_issuer = rules.iter().filter(|rule| rule.issuer.is_empty() || rule.issuer == issuer);
    let word_lists = of_issuer.flat_map(|rule| &rule.space_delimited_claims).map(|claim| &**claim);
    let mut values = Vec::new();
    add_claims("", &claims, &word_lists.chain(WORD_LISTS).collect(), &mut values);
    Some(Token {
        text: text.into(),
        issuer,
        subject,
        audiences,
        claims: values,
        // `"exp": 0` means that the token never expires.
        expired: (end != 0 && now > end.saturating_add(CLOCK_SKEW)) || now < start.saturating_sub(CLOCK_SKEW),
        has_unknown_signature: header.alg == UNSUPPORTED_ALGORITHM,
        signed_by: key_sets.iter().filter(is_signed_by).map(|keys| Name::clone(keys)).collect(),
    })
}

/// Adds the name and the string values of each claim to `values`. The name of a nested claim is written as in an
/// AuthorizationPolicy, without the outer brackets. For example, `request.auth.claims[login][scope]` becomes
/// `login][scope`.
///
/// If a claim's name is in `word_lists`, its value is split at spaces. Nested claims are never split, as in Envoy
/// (`AuthenticatorImpl::setPayloadMetadata`).
fn add_claims(
    prefix: &str,
    claims: &Map<String, Value>,
    word_lists: &BTreeSet<&str>,
    values: &mut Vec<(Name, Vec<Name>)>,
) {
    for (name, value) in claims {
        let name = format!("{prefix}{name}");
        let texts = match value {
            Value::Object(nested) => {
                add_claims(&format!("{name}]["), nested, word_lists, values);
                continue;
            }
            Value::String(words) if prefix.is_empty() && word_lists.contains(&*name) => {
                words.split(' ').filter(|word| !word.is_empty()).map(pattern).collect()
            }
            value => claim_values(value),
        };
        values.push((pattern(&name), texts));
    }
}

fn claim_values(value: &Value) -> Vec<Name> {
    match value {
        Value::String(text) => vec![pattern(text)],
        Value::Array(values) => values.iter().filter_map(Value::as_str).map(pattern).collect(),
        _ => Vec::new(),
    }
}

/// Returns whether a key of the set verifies the signature. Returns `false` for unknown algorithms.
fn verify(keys: &str, header: &TokenHeader, signed: &[u8], signature: &[u8]) -> bool {
    let Ok(KeySet { keys }) = read_json(keys.as_bytes()) else { return false };
    let is_usable = |key: &&Key| {
        (header.kid.is_none() || key.kid.is_none() || key.kid == header.kid)
            && key.alg.as_ref().is_none_or(|algorithm| *algorithm == header.alg)
    };
    keys.iter().filter(is_usable).any(|key| key.verify(&header.alg, signed, signature).is_some())
}

impl Key {
    fn verify(&self, algorithm: &str, signed: &[u8], signature: &[u8]) -> Option<()> {
        let rsa = |parameters: &'static RsaParameters| {
            let key = RsaPublicKeyComponents { n: decode(&self.n)?, e: decode(&self.e)? };
            key.verify(parameters, signed, signature).ok()
        };
        let elliptic = |parameters: &'static dyn VerificationAlgorithm| {
            // An uncompressed point consists of the byte 4 and both coordinates.
            let point = [vec![4], decode(&self.x)?, decode(&self.y)?].concat();
            UnparsedPublicKey::new(parameters, point).verify(signed, signature).ok()
        };
        let hmac = |algorithm| hmac::verify(&hmac::Key::new(algorithm, &decode(&self.k)?), signed, signature).ok();
        match algorithm {
            "HS256" | "HS384" | "HS512" if self.kty != "oct" => None,
            "HS256" => hmac(HMAC_SHA256),
            "HS384" => hmac(HMAC_SHA384),
            "HS512" => hmac(HMAC_SHA512),
            "RS256" => rsa(&RSA_PKCS1_2048_8192_SHA256),
            "RS384" => rsa(&RSA_PKCS1_2048_8192_SHA384),
            "RS512" => rsa(&RSA_PKCS1_2048_8192_SHA512),
            "PS256" => rsa(&signature::RSA_PSS_2048_8192_SHA256),
            "PS384" => rsa(&signature::RSA_PSS_2048_8192_SHA384),
            "PS512" => rsa(&signature::RSA_PSS_2048_8192_SHA512),
            "ES256" => elliptic(&signature::ECDSA_P256_SHA256_FIXED),
            "ES384" => elliptic(&signature::ECDSA_P384_SHA384_FIXED),
            "EdDSA" => UnparsedPublicKey::new(&signature::ED25519, decode(&self.x)?).verify(signed, signature).ok(),
            _ => None,
        }
    }
}

fn decode(text: &str) -> Option<Vec<u8>> {
    BASE64_URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example in RFC 7515, appendix A.1.
    #[test]
    fn a_key_verifies_only_tokens_with_its_own_algorithm() {
        let token = "eyJ0eXAiOiJKV1QiLA0KICJhbGciOiJIUzI1NiJ9.eyJpc3MiOiJqb2UiLA0KICJleHAiOjEzMDA4MTkzODAsDQogImh0dHA6\
                     Ly9leGFtcGxlLmNvbS9pc19yb290Ijp0cnVlfQ.dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk";
        let key = |algorithm: &str| {
            let secret = "AyM1SysPpbyDfgZld3umj1qzKObwVMkoqQ-EstJQLr_T-1qS0gZH75aKtMN3Yj0iPS4hcgUuTwjAzZr1Z9CAow";
            Name::from(format!(r#"{{"keys": [{{"kty": "oct", {algorithm} "k": "{secret}"}}]}}"#))
        };
        let is_signed_by = |keys: &Name| {
            let token = read_token(token, &BTreeSet::from([keys]), &[]).expect("a readable token");
            token.signed_by == [keys.clone()]
        };
        assert!(is_signed_by(&key("")) && is_signed_by(&key(r#""alg": "HS256","#)));
        assert!(!is_signed_by(&key(r#""alg": "HS512","#)));
        assert!(!is_signed_by(&key("").replace("oct", "RSA").into()), "an RSA key cannot verify an HMAC signature");
    }

    #[test]
    fn refuses_claims_of_the_wrong_type() {
        let read = |claims: &str| {
            let [header, claims] = [r#"{"alg": "HS256"}"#, claims].map(|text| BASE64_URL_SAFE_NO_PAD.encode(text));
            read_token(&format!("{header}.{claims}."), &BTreeSet::new(), &[])
        };
        for claims in [r#"{"sub": 1}"#, r#"{"exp": "1"}"#, r#"{"nbf": -1}"#, r#"{"aud": ["a", 1]}"#] {
            assert!(read(claims).is_none(), "{claims}");
        }
        let token = read(r#"{"exp": 0, "aud": ["a"]}"#).expect("a readable token");
        assert!(!token.expired && token.audiences == ["a"]);
    }

    #[test]
    fn splits_the_claims_that_are_lists_of_words() {
        let claims: Map<String, Value> =
            serde_json::from_str(r#"{"scope": "read write", "name": "A B", "login": {"scope": "x y"}}"#).unwrap();
        let mut values = Vec::new();
        add_claims("", &claims, &BTreeSet::from(["scope"]), &mut values);
        values.sort();
        let values: Vec<(&str, Vec<&str>)> =
            values.iter().map(|(name, texts)| (&**name, texts.iter().map(|text| &**text).collect())).collect();
        assert_eq!(values, [("login][scope", vec!["x y"]), ("name", vec!["A B"]), ("scope", vec!["read", "write"])]);
    }
}
