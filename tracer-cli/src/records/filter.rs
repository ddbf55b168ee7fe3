//! Filters for records. Filters of the same kind are combined with "or", different kinds with "and", as in Hubble. For
//! example, `--port 80 --port 443 -n shop` means (port 80 or port 443) and namespace `shop`. A negated filter excludes
//! the records that match it.

use super::RecordEndpoint;
use ipnet::IpNet;
use std::mem::discriminant;
use std::str::FromStr;
use tracer_api::{Record, SearchTexts};

#[derive(Clone, PartialEq, Debug, Default)]
pub struct Filters(pub Vec<Filter>);

#[derive(Clone, PartialEq, Debug)]
pub struct Filter {
    pub negated: bool,
    pub condition: FilterCondition,
}

/// The property of a record that a filter compares. For example, `FromPod` compares the client, `ToPod` compares the
/// server, and `Pod` accepts either.
#[derive(Clone, PartialEq, Debug)]
pub enum FilterCondition {
    Namespace(String),
    Pod(PodName),
    FromPod(PodName),
    ToPod(PodName),
    Ip(IpNet),
    FromIp(IpNet),
    ToIp(IpNet),
    /// The destination port.
    Port(u16),
    Workload(WorkloadName),
    Class(String),
    Reason(String),
    Cause(String),
    Reporter(String),
    /// The record describes failed requests.
    Failure,
}

/// `namespace/pod`
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PodName {
    pub namespace: String,
    pub name: String,
}

/// `name` or `namespace/name`
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WorkloadName {
    pub namespace: Option<String>,
    pub name: String,
}

impl Filters {
    pub fn accept(&self, record: &Record) -> bool {
        self.0.iter().all(|filter| {
            if filter.negated {
                return !filter.condition.is_met(record);
            }
            let kind = discriminant(&filter.condition);
            let mut same_kind = self.0.iter().filter(|f| !f.negated && discriminant(&f.condition) == kind);
            same_kind.any(|filter| filter.condition.is_met(record))
        })
    }

    /// Returns groups of texts (substrings) that let a daemon or a store preselect records without parsing them. The
    /// JSON of each record that passes the filters contains at least one text of every group.
    ///
    /// The client's node and the server's node each report a connection. Set `of_both_reports` if a `ReportMerger` will
    /// choose the better of the two reports. The preselection must then let both reports through. So filters on the
    /// verdict or the reporter add no texts, because they might match only one of the two reports.
    pub(crate) fn search_texts(&self, of_both_reports: bool) -> SearchTexts {
        let is_used =
            |filter: &&Filter| !(filter.negated || of_both_reports && filter.condition.can_differ_between_reports());
        let positive = || self.0.iter().filter(is_used).map(|filter| &filter.condition);
        let mut groups = Vec::new();
        let mut kinds = Vec::new();
        for kind in positive().map(discriminant) {
            if kinds.contains(&kind) {
                continue;
            }
            kinds.push(kind);
            let same_kind = positive().filter(|condition| discriminant(*condition) == kind);
            // Add a group only if every condition of this kind has a text. For example, in
            // `--ip 10.0.0.1 --ip 10.1.0.0/16` the range has no text. A group with only `10.0.0.1` would wrongly
            // exclude the records in the range.
            groups.extend(same_kind.map(FilterCondition::search_text).collect::<Option<Vec<_>>>());
        }
        SearchTexts(groups)
    }
}

impl FilterCondition {
    /// Returns whether one report of a connection can meet the condition while the other node's report does not.
    fn can_differ_between_reports(&self) -> bool {
        matches!(self, Self::Class(_) | Self::Reason(_) | Self::Cause(_) | Self::Reporter(_))
    }

    /// Returns a text that occurs in the JSON of every matching record. Returns `None` for a port or an address range.
    fn search_text(&self) -> Option<String> {
        let text = match self {
            Self::Namespace(name)
            | Self::Pod(PodName { name, .. })
            | Self::FromPod(PodName { name, .. })
            | Self::ToPod(PodName { name, .. })
            | Self::Workload(WorkloadName { name, .. }) => name.as_str(),
            Self::Class(code) | Self::Reason(code) | Self::Cause(code) | Self::Reporter(code) => code,
            Self::Failure => "failure",
            Self::Ip(range) | Self::FromIp(range) | Self::ToIp(range)
                if range.prefix_len() == range.max_prefix_len() =>
            {
                &range.addr().to_string()
            }
            Self::Ip(_) | Self::FromIp(_) | Self::ToIp(_) | Self::Port(_) => return None,
        };
        Some(format!("\"{text}\""))
    }

    fn is_met(&self, record: &Record) -> bool {
        let [client, server] = RecordEndpoint::both(record);
        let failed_server = RecordEndpoint::failed_server(record);
        let any_server = |test: &dyn Fn(&RecordEndpoint<'_>) -> bool| test(&server) || failed_server.iter().any(test);
        let either = |test: &dyn Fn(&RecordEndpoint<'_>) -> bool| test(&client) || any_server(test);
        match self {
            Self::Namespace(name) => either(&|endpoint| endpoint.namespace == Some(name)),
            Self::Pod(pod) => either(&|endpoint| pod.is_name_of(endpoint)),
            Self::FromPod(pod) => pod.is_name_of(&client),
            Self::ToPod(pod) => any_server(&|endpoint| pod.is_name_of(endpoint)),
            Self::Ip(range) => either(&|endpoint| range.contains(&endpoint.ip)),
            Self::FromIp(range) => range.contains(&client.ip),
            Self::ToIp(range) => range.contains(&server.ip),
            Self::Port(port) => record.server.port == *port,
            Self::Workload(workload) => either(&|endpoint| workload.is_name_of(endpoint)),
            Self::Class(code) => record.class == *code,
            Self::Reason(code) => record.reason.as_deref() == Some(code),
            Self::Cause(code) => {
                record.cause.as_deref() == Some(code) || record.causes.iter().any(|cause| cause == code)
            }
            Self::Reporter(code) => record.reporter == *code,
            Self::Failure => record.failure.is_some(),
        }
    }
}

impl PodName {
    fn is_name_of(&self, endpoint: &RecordEndpoint<'_>) -> bool {
        endpoint.namespace == Some(&self.namespace) && endpoint.pod == Some(&self.name)
    }
}

impl WorkloadName {
    fn is_name_of(&self, endpoint: &RecordEndpoint<'_>) -> bool {
        let namespace = self.namespace.as_deref();
        endpoint.workload == Some(&self.name) && (namespace.is_none() || endpoint.namespace == namespace)
    }
}

impl FromStr for PodName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once('/') {
            Some((namespace, name)) if is_name(namespace) && is_name(name) => {
                Ok(Self { namespace: namespace.to_owned(), name: name.to_owned() })
            }
            _ => Err("expected namespace/pod, such as shop/web-0".to_owned()),
        }
    }
}

impl FromStr for WorkloadName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (namespace, name) = match text.split_once('/') {
            Some((namespace, name)) => (Some(namespace), name),
            None => (None, text),
        };
        if namespace.is_none_or(is_name) && is_name(name) {
            Ok(Self { namespace: namespace.map(str::to_owned), name: name.to_owned() })
        } else {
            Err("expected a workload, such as web or shop/web".to_owned())
        }
    }
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && !text.contains('/')
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{Cli, Command};
    use tracer_api::Line;

    /// A rejected flow from shop/web-0 (10.244.0.5) to search/es-2 (10.244.1.7:9300).
    const LINE: &str = r#"{"version":"v1","time":"2026-11-23T10:00:00Z","node":"n1","id":"1","reporter":"source",
        "client":{"ip":"10.244.0.5","port":57282,"namespace":"shop","pod":"web-0","workload":"web","workload_kind":"StatefulSet","mesh":"sidecar"},
        "server":{"ip":"10.244.1.7","port":9300,"namespace":"search","pod":"es-2","workload":"es","workload_kind":"StatefulSet","service":null,"mesh":"sidecar"},
        "class":"rejected","reason":"plaintext-to-strict","cause":"port-undeclared","causes":["port-undeclared","endpoint-too-new"],"security":"none","basis":"observed","candidates":[],
        "scope":"first-request","handshake":null,"seen_from":"start","traffic":"app","legs_ambiguous":false,"revises":null,"outcome":"reset","connect_us":410,
        "bytes_sent":78,"bytes_received":0,"legs":[],"evidence":[],"drops":[],"explanation":"","remedy":"","events_lost":0}"#;

    /// Returns whether `observe` with these flags shows the record.
    fn accepts(filters: &str) -> bool {
        let Ok(Line::Record(record)) = tracer_api::read_line(LINE) else { panic!("the line is not a record") };
        parse(filters).accept(&record)
    }

    fn parse(filters: &str) -> Filters {
        let args = ["mesh-tracer", "observe"].into_iter().chain(filters.split_whitespace());
        let cli = Cli::parse_all(args.map(Into::into)).unwrap_or_else(|error| panic!("{filters}: {error}"));
        let Command::Observe(args) = cli.command else { panic!("the command is not observe") };
        Filters(args.filters)
    }

    #[test]
    fn applies_each_filter() {
        let table = [
            ("", true),
            ("-n shop", true),
            ("--namespace search", true),
            ("-n data", false),
            ("--pod shop/web-0", true),
            ("--pod search/es-2", true),
            ("--pod search/web-0", false),
            ("--from-pod shop/web-0", true),
            ("--from-pod search/es-2", false),
            ("--to-pod search/es-2", true),
            ("--to-pod shop/web-0", false),
            ("--ip 10.244.1.7", true),
            ("--ip 10.244.0.0/24", true),
            ("--ip 10.245.0.0/16", false),
            ("--from-ip 10.244.0.0/24", true),
            ("--from-ip 10.244.1.0/24", false),
            ("--to-ip 10.244.1.7", true),
            ("--to-ip 10.244.0.5", false),
            ("--port 9300", true),
            ("--port 57282", false),
            ("--workload web", true),
            ("--workload search/es", true),
            ("--workload shop/es", false),
            ("--class rejected", true),
            ("--class unmeshed", false),
            ("--rejected", true),
            ("--reason plaintext-to-strict", true),
            ("--reason refused", false),
            ("--cause port-undeclared", true),
            ("--cause endpoint-too-new", true),
            ("--cause host-unknown", false),
            ("--failures", false),
            ("--reporter source", true),
            ("--reporter destination", false),
        ];
        for (filters, expected) in table {
            assert_eq!(accepts(filters), expected, "{filters}");
            if !filters.is_empty() {
                assert_eq!(accepts(&format!("--not {filters}")), !expected, "--not {filters}");
            }
        }
    }

    #[test]
    fn combines_the_same_kind_with_or_and_different_kinds_with_and() {
        let table = [
            ("--class unmeshed --class rejected", true),
            ("--class unmeshed --class opaque-tcp", false),
            ("--class unmeshed --rejected", true),
            ("--rejected --port 9300", true),
            ("--rejected --port 80", false),
            ("--rejected --port 80 --port 9300", true),
            ("-n shop -n data --to-pod search/es-2", true),
        ];
        for (filters, expected) in table {
            assert_eq!(accepts(filters), expected, "{filters}");
        }
    }

    /// A store returns only records with the search texts, so each record that passes the filters must have them.
    #[test]
    fn search_texts_are_in_each_record_that_passes() {
        let table = [
            ("--pod shop/web-0 --rejected", 2),
            ("-n shop -n data --ip 10.244.1.7 --workload search/es", 3),
            ("--reason plaintext-to-strict --cause endpoint-too-new --reporter source", 3),
            ("--ip 10.244.0.0/16 --ip 10.244.1.7 --port 9300 --not -n data", 0),
        ];
        for (filters, groups) in table {
            assert!(accepts(filters), "{filters}");
            let SearchTexts(texts) = parse(filters).search_texts(false);
            assert_eq!(texts.len(), groups, "{filters}");
            assert!(texts.iter().all(|any| any.iter().any(|text| LINE.contains(text))), "{filters}: {texts:?}");
        }
    }

    #[test]
    fn negates_only_the_filter_after_not() {
        let table = [
            ("--not --class unmeshed --not --class opaque-tcp", true),
            ("--not --class unmeshed --not --class rejected", false),
            ("--not --class unmeshed --class rejected", true),
            ("--class rejected --not --class unmeshed", true),
            ("--class rejected --not --port 9300", false),
            ("--not --port 80 --rejected", true),
            ("--port 9300 --not --rejected", false),
            ("--not -n data -n shop", true),
        ];
        for (filters, expected) in table {
            assert_eq!(accepts(filters), expected, "{filters}");
        }
    }
}
