//! Parses single values of objects, and lists the unreadable ones.

use crate::object::{self, Metadata, SkippedValue};
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::{IpAddr, Ipv4Addr};
use tracer_istio::mesh::facts::{
    ExportTo, LabelExpression, LabelOperator, LabelSelector, Labels, ObjectKey, Timestamp, Transport, UnreadValue,
};
use tracer_istio::net::Name;

/// A parser for the values of one object. It keeps a list of the values that it cannot read.
///
/// A daemon reads hundreds of thousands of values. To save time, the methods take the name of a field as
/// `impl Display`, and format it only if the value is unreadable.
#[derive(Default)]
pub(super) struct ValueParser {
    unread: Vec<UnreadValue>,
}

/// The maximum number of unreadable values that are listed for one object. A user can create an object with thousands
/// of such values.
pub(super) const MAX_UNREAD: usize = 16;

/// The fields that only the module `limits` lowers. The verdict on a call does not depend on them.
const UNSIMULATED_FIELDS: [&str; 13] = [
    "connectionPool",
    "containerStatuses",
    "defaultConfig",
    "deletionTimestamp",
    "inboundConnectionPool",
    "initContainerStatuses",
    "lifecycle",
    "restartPolicy",
    "retries",
    "retry",
    "terminationGracePeriodSeconds",
    "timeout",
    "timeouts",
];

/// Returns whether this path leads into one of `UNSIMULATED_FIELDS`. The keys of labels, headers and parameters can
/// have any name, so the search ends at such a map.
fn is_unsimulated(path: &str) -> bool {
    let has_free_keys = |name: &str| {
        matches!(name, "labels" | "annotations" | "selector" | "workloadSelector" | "match" | "matchLabels" | "ports")
    };
    let mut names = path.split(['.', '[']).take_while(|name| !has_free_keys(name));
    names.any(|name| UNSIMULATED_FIELDS.contains(&name)) || path.ends_with(object::EmbeddedProxyConfig::ANNOTATION)
}

/// Parses a boolean as istiod does, with the spellings of Go's `strconv.ParseBool`.
pub fn parse_go_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "TRUE" | "true" | "True" => Some(true),
        "0" | "f" | "F" | "FALSE" | "false" | "False" => Some(false),
        _ => None,
    }
}

pub(super) fn parse_time(text: &str) -> Option<Timestamp> {
    let seconds = text.parse::<jiff::Timestamp>().ok()?.as_second();
    Some(Timestamp(seconds.clamp(0, u32::MAX.into()) as u32))
}

impl ValueParser {
    /// Adds an unreadable value. If the list is full, its last entry is replaced by a note that more values are
    /// unreadable.
    pub(super) fn add_unread(&mut self, field: impl Display, value: &str, why: &str) {
        if self.unread.len() < MAX_UNREAD {
            let [field, value, why] =
                [&*field.to_string(), value, why].map(|text| tracer_text::phrase(text).as_ref().into());
            let unread = UnreadValue { field, value, why };
            if !self.unread.contains(&unread) {
                self.unread.push(unread);
            }
        } else if let Some(last) = self.unread.last_mut() {
            *last = UnreadValue { field: "others".into(), value: "".into(), why: "cannot be read either".into() };
        }
    }

    /// Adds values that were skipped while the object was decoded, apart from those in `UNSIMULATED_FIELDS`.
    pub(super) fn add_skipped(&mut self, skipped: &[SkippedValue]) {
        for SkippedValue { field, why } in skipped {
            if !is_unsimulated(field) {
                self.add_unread(field, "", why);
            }
        }
    }

    pub(super) fn count_unread(&self) -> usize {
        self.unread.len()
    }

    pub(super) fn into_unread(self) -> Vec<UnreadValue> {
        self.unread
    }

    pub(super) fn parse_ip(&mut self, field: impl Display, text: &str) -> Option<IpAddr> {
        let ip = text.parse::<IpAddr>().ok().map(|ip| ip.to_canonical());
        self.check(ip, field, text, "is not an IP address")
    }

    /// Parses a CIDR or a single address: `10.0.0.1` → `10.0.0.1/32`.
    pub(super) fn parse_range(&mut self, field: impl Display, text: &str) -> Option<IpNet> {
        let range = text.parse::<IpNet>().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from));
        self.check(range, field, text, "is not an IP address or a range such as 10.0.0.0/8")
    }

    /// Parses a list of CIDRs.
    ///
    /// If all entries are unreadable, returns the single address `0.0.0.0`, which matches no real destination. An empty
    /// result would be wrong, because an empty list matches every address.
    pub(super) fn parse_ranges(&mut self, field: &str, texts: &[String]) -> Vec<IpNet> {
        let mut ranges: Vec<_> = texts
            .iter()
            .enumerate()
            .filter_map(|(at, text)| self.parse_range(format_args!("{field}[{at}]"), text))
            .collect();
        if ranges.is_empty() && !texts.is_empty() {
            ranges.push(IpAddr::from(Ipv4Addr::UNSPECIFIED).into());
        }
        ranges
    }

    pub(super) fn check_port(&mut self, field: impl Display, number: i64) -> Option<u16> {
        let port = u16::try_from(number).ok().filter(|port| *port != 0);
        if port.is_none() {
            self.add_unread(field, &number.to_string(), "is not a port (1 to 65535)");
        }
        port
    }

    pub(super) fn parse_port(&mut self, field: impl Display, text: &str) -> Option<u16> {
        let port = text.parse().ok().filter(|port| *port != 0);
        self.check(port, field, text, "is not a port (1 to 65535)")
    }

    /// Parses the creation time. An object without this time counts as older than all others, as in istiod.
    pub(super) fn parse_creation_time(&mut self, metadata: &Metadata) -> Timestamp {
        let text = &metadata.creation_timestamp;
        if text.is_empty() {
            return Timestamp::default();
        }
        let time = parse_time(text);
        let time = self.check(time, "metadata.creationTimestamp", text, "is not a time such as 2026-08-01T00:00:00Z");
        time.unwrap_or_default()
    }

    /// Parses a port's protocol. The default is TCP, as in Kubernetes.
    pub(super) fn parse_transport(&mut self, field: impl Display, text: &str) -> Transport {
        let known = [("", Transport::Tcp), ("TCP", Transport::Tcp), ("UDP", Transport::Udp), ("SCTP", Transport::Sctp)];
        self.parse_enum(field, text, &known).unwrap_or(Transport::Tcp)
    }

    /// Parses a value of an enumeration. The parameter `known` pairs each valid text with its value.
    pub(super) fn parse_enum<T: Copy>(&mut self, field: impl Display, text: &str, known: &[(&str, T)]) -> Option<T> {
        if let Some((_, value)) = known.iter().find(|(spelling, _)| *spelling == text) {
            return Some(*value);
        }
        let spellings: Vec<_> = known.iter().map(|(spelling, _)| *spelling).filter(|s| !s.is_empty()).collect();
        self.add_unread(field, text, &format!("is not one of {}", spellings.join(", ")));
        None
    }

    pub(super) fn parse_selector(&mut self, field: &str, selector: &object::LabelSelector) -> LabelSelector {
        let object::LabelSelector { match_labels, match_expressions } = selector;
        let known = [
            ("In", LabelOperator::In),
            ("NotIn", LabelOperator::NotIn),
            ("Exists", LabelOperator::Exists),
            ("DoesNotExist", LabelOperator::DoesNotExist),
        ];
        let match_expressions = match_expressions.iter().enumerate().filter_map(|(at, expression)| {
            let object::LabelSelectorRequirement { key, operator, values } = expression;
            let field = format!("{field}.matchExpressions[{at}].operator");
            let operator = self.parse_enum(&field, operator, &known)?;
            let values = values.iter().map(|value| tracer_text::label_value(value)).collect();
            Some(LabelExpression { key: tracer_text::label_key(key), operator, values })
        });
        LabelSelector { match_expressions: match_expressions.collect(), match_labels: to_labels(match_labels) }
    }

    /// Adds `text` to the unreadable values if `parsed` is `None`.
    fn check<T>(&mut self, parsed: Option<T>, field: impl Display, text: &str, why: &str) -> Option<T> {
        if parsed.is_none() {
            self.add_unread(field, text, why);
        }
        parsed
    }
}

pub(super) fn to_name(text: &str) -> Name {
    tracer_text::object_name(text)
}

/// Returns `None` for an empty text, which means that the field is missing.
pub(super) fn to_optional_name(text: &str) -> Option<Name> {
    (!text.is_empty()).then(|| to_name(text))
}

pub(super) fn to_names(texts: &[String]) -> Vec<Name> {
    texts.iter().map(|text| to_name(text)).collect()
}

/// Cleans a pattern of a route or policy, such as an identity, a path or `namespace/host`, and limits its length.
pub(super) fn to_pattern(text: &str) -> Name {
    tracer_text::pattern(text)
}

pub(super) fn to_patterns(texts: &[String]) -> Vec<Name> {
    texts.iter().map(|text| to_pattern(text)).collect()
}

pub(crate) fn to_labels(labels: &BTreeMap<String, String>) -> Labels {
    labels.iter().map(|(key, value)| (tracer_text::label_key(key), tracer_text::label_value(value))).collect()
}

pub(super) fn to_object_key(metadata: &Metadata) -> ObjectKey {
    ObjectKey { namespace: to_name(&metadata.namespace), name: to_name(&metadata.name) }
}

/// Parses `exportTo` of an object in `namespace`. Returns `None` for an empty list, which means that the mesh's default
/// applies.
pub(super) fn parse_export_to<'t>(values: impl IntoIterator<Item = &'t str>, namespace: &str) -> Option<ExportTo> {
    let values: Vec<_> = values.into_iter().map(str::trim).filter(|value| !value.is_empty()).collect();
    match &*values {
        [] => None,
        all if all.contains(&"*") => Some(ExportTo::All),
        ["."] => Some(ExportTo::OwnNamespace),
        ["~"] => Some(ExportTo::NoNamespace),
        // In a list of namespaces, `.` stands for the object's own namespace.
        namespaces => Some(ExportTo::Namespaces(
            namespaces
                .iter()
                .filter(|value| **value != "~")
                .map(|value| to_name(if *value == "." { namespace } else { value }))
                .collect(),
        )),
    }
}
