//! The questions of `explain --batch` and `impact --calls`.

use crate::JsonLine;
use crate::line::json_line;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use tracer_text::read_question;

/// One question of a batch, which is the input of `explain --batch`. Each question is a line such as
/// `{"id":1,"from":"shop/web-0","to":"10.244.1.7:9300","send":"http","host":"10.244.1.7"}`.
///
/// A field that is null or an empty string counts as missing. Only an empty `host` or `sni` has a meaning: the client
/// sends none. The name of a field may be in any case.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct BatchQuestion {
    pub id: Value,
    /// Empty for a client outside the cluster.
    pub from: String,
    pub to: String,
    pub send: Option<String>,
    pub host: Option<String>,
    pub sni: Option<String>,
    pub alpn: Vec<String>,
    pub path: Option<String>,
    pub method: Option<String>,
    /// The names and values of the HTTP headers. A name may occur several times.
    pub headers: Vec<(String, String)>,
    pub uid: Option<u32>,
    /// Whether the client's own TLS has a certificate that a gateway accepts.
    pub client_cert: bool,
    /// The names of unknown fields in the line. Unknown fields are allowed, so a line may also carry data that
    /// `explain` does not need. The answer lists these names.
    pub ignored: Vec<String>,
}

/// The reason why a line of a batch is not a valid question.
#[derive(Clone, PartialEq, Debug)]
pub struct InvalidQuestion {
    /// Null if the line has no readable id.
    pub id: Value,
    pub error: String,
}

/// An error for one line of a batch. It is printed instead of the answer to this line.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct BatchError {
    /// The id of the question. Null if the line has no readable id.
    pub id: Value,
    /// What is wrong with the line.
    pub error: String,
}

impl BatchQuestion {
    pub fn from_line(line: &[u8]) -> Result<Self, InvalidQuestion> {
        let mut fields: Map<String, Value> = read_question(line).map_err(|error| InvalidQuestion {
            id: Value::Null,
            error: format!(
                "not a JSON object: {}; expected a line such as {EXAMPLE}",
                tracer_text::describe_json_error(&error)
            ),
        })?;
        for name in
            ["id", "from", "to", "send", "host", "sni", "alpn", "path", "method", "headers", "uid", "client_cert"]
        {
            let other =
                fields.keys().find(|other| other.eq_ignore_ascii_case(name) && !fields.contains_key(name)).cloned();
            if let Some(value) = other.and_then(|other| fields.remove(&other)) {
                fields.insert(name.to_owned(), value);
            }
        }
        let id = fields.remove("id").unwrap_or_default();
        Self::from_fields(fields)
            .map(|question| Self { id: id.clone(), ..question })
            .map_err(|error| InvalidQuestion { id, error })
    }

    /// Reads all fields except the id.
    fn from_fields(mut fields: Map<String, Value>) -> Result<Self, String> {
        let [no_host, no_sni] = ["host", "sni"].map(|name| (fields.get(name) == Some(&"".into())).then(String::new));
        let mut take = |name: &str| optional_text(name, fields.remove(name));
        let (from, to, send) = (take("from")?, take("to")?, take("send")?);
        let (host, sni, path, method) =
            (take("host")?.or(no_host), take("sni")?.or(no_sni), take("path")?, take("method")?);
        let required = |name: &str, value: Option<String>| {
            value.ok_or_else(|| format!("{name} is missing; expected a line such as {EXAMPLE}"))
        };
        Ok(Self {
            id: Value::Null,
            from: from.unwrap_or_default(),
            to: required("to", to)?,
            send,
            host,
            sni,
            path,
            method,
            headers: parse_headers(fields.remove("headers"))?,
            alpn: parse_alpn(fields.remove("alpn"))?,
            uid: parse_uid(fields.remove("uid"))?,
            client_cert: match fields.remove("client_cert") {
                None | Some(Value::Null) => false,
                Some(Value::Bool(has_one)) => has_one,
                Some(other) => return Err(format!("client_cert must be true or false, not {other}")),
            },
            ignored: {
                let mut names: Vec<String> = fields.into_iter().map(|(name, _)| name).collect();
                names.sort();
                names
            },
        })
    }
}

const EXAMPLE: &str = r#"{"id":1,"from":"shop/web-0","to":"10.244.1.7:9300","send":"http","host":"10.244.1.7"}"#;

fn optional_text(name: &str, value: Option<Value>) -> Result<Option<String>, String> {
    match value {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(text)) => Ok((!text.is_empty()).then_some(text)),
        Some(other) => Err(format!("{name} must be text, not {}: {other}", describe_type(&other))),
    }
}

/// Parses `"h2,http/1.1"` or a list of names.
fn parse_alpn(value: Option<Value>) -> Result<Vec<String>, String> {
    let Some(Value::Array(names)) = value else {
        let joined = optional_text("alpn", value)?.unwrap_or_default();
        return Ok(joined.split(',').map(str::trim).filter(|name| !name.is_empty()).map(str::to_owned).collect());
    };
    names.into_iter().filter_map(|name| optional_text("alpn", Some(name)).transpose()).collect()
}

/// Parses `{"name": "value"}`. A list of values becomes several headers with the same name.
fn parse_headers(value: Option<Value>) -> Result<Vec<(String, String)>, String> {
    let fields = match value {
        None | Some(Value::Null) => return Ok(Vec::new()),
        Some(Value::String(text)) if text.is_empty() => return Ok(Vec::new()),
        Some(Value::Object(fields)) => fields,
        Some(other) => return Err(format!("headers must be an object, not {}: {other}", describe_type(&other))),
    };
    let mut headers = Vec::new();
    for (name, value) in fields {
        let values = if let Value::Array(values) = value { values } else { vec![value] };
        for value in values {
            match value {
                Value::String(text) => headers.push((name.clone(), text)),
                other => return Err(format!("header {name} must be text, not {}: {other}", describe_type(&other))),
            }
        }
    }
    Ok(headers)
}

fn parse_uid(value: Option<Value>) -> Result<Option<u32>, String> {
    match value {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(text)) if text.is_empty() => Ok(None),
        Some(value) => {
            let uid = value.as_u64().and_then(|uid| uid.try_into().ok());
            uid.map(Some).ok_or(format!("uid must be a number from 0 to {}, not {value}", u32::MAX))
        }
    }
}

fn describe_type(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "text",
        Value::Array(_) => "a list",
        Value::Object(_) => "an object",
    }
}

impl BatchError {
    pub fn to_line(&self) -> JsonLine {
        json_line(self)
    }
}
