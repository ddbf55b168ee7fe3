//! The filters of `observe`. `--not` negates the filter after it, so the order of the arguments matters.

use super::usage_error;
use crate::names::{Destination, DestinationHost, DestinationPort, ObjectName};
use crate::records::{Filter, FilterCondition};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::error::ErrorKind;
use clap::{ArgAction, ArgMatches, Args};
use ipnet::IpNet;
use std::any::Any;
use std::net::IpAddr;
use tracer_istio::verdict::{Cause, Class, Reason};

/// The filters as clap parses and documents them. This struct has a separate list for each flag, which loses the order
/// among different flags. `read_filters` restores this order.
#[derive(Debug, Args)]
#[command(next_help_heading = "Filters (repeating a flag means \"or\", using different flags means \"and\")")]
pub(super) struct FilterArgs {
    /// Negate the next filter
    #[arg(long, action = ArgAction::Append, num_args = 0, default_missing_value = "true", value_parser = clap::value_parser!(bool))]
    not: Vec<bool>,
    /// Show only flows from or to this namespace
    #[arg(short, long, value_name = "NAMESPACE", action = ArgAction::Append)]
    namespace: Vec<String>,
    /// Show only flows from or to this pod, such as shop/web-0 or web-0.shop, or the pods of a workload
    #[arg(long, value_name = "POD", action = ArgAction::Append)]
    pod: Vec<ObjectName>,
    /// Show only flows from this pod
    #[arg(long, value_name = "POD", action = ArgAction::Append)]
    from_pod: Vec<ObjectName>,
    /// Show only flows to this pod
    #[arg(long, value_name = "POD", action = ArgAction::Append)]
    to_pod: Vec<ObjectName>,
    /// Show only flows from this pod, workload or IP
    #[arg(long, value_name = "POD|WORKLOAD|IP", action = ArgAction::Append, value_parser = parse_client)]
    from: Vec<Destination>,
    /// Show only flows to this pod, workload, Service, IP or URL. It may have a port, as in web.shop:80
    #[arg(long, value_name = "DESTINATION", action = ArgAction::Append, value_parser = parse_server)]
    to: Vec<Destination>,
    /// Show only flows from or to this address or range
    #[arg(long, value_name = "IP|CIDR", action = ArgAction::Append, value_parser = parse_range)]
    ip: Vec<IpNet>,
    /// Show only flows from this address or range
    #[arg(long, value_name = "IP|CIDR", action = ArgAction::Append, value_parser = parse_range)]
    from_ip: Vec<IpNet>,
    /// Show only flows to this address or range
    #[arg(long, value_name = "IP|CIDR", action = ArgAction::Append, value_parser = parse_range)]
    to_ip: Vec<IpNet>,
    /// Show only flows to this destination port
    #[arg(long, value_name = "PORT", action = ArgAction::Append)]
    port: Vec<u16>,
    /// Show only flows from or to this workload, such as web, shop/web or deploy/web
    #[arg(long, value_name = "WORKLOAD", action = ArgAction::Append)]
    workload: Vec<ObjectName>,
    /// Show only flows of this class
    #[arg(long, value_name = "CLASS", action = ArgAction::Append, value_parser = code_parser(Class::ALL, Class::code))]
    class: Vec<String>,
    /// Show only flows with this reason (see docs/reasons.md)
    #[arg(long, value_name = "REASON", action = ArgAction::Append, hide_possible_values = true, value_parser = code_parser(Reason::ALL, Reason::code))]
    reason: Vec<String>,
    /// Show only flows with this cause (see docs/reasons.md)
    #[arg(long, value_name = "CAUSE", action = ArgAction::Append, hide_possible_values = true, value_parser = code_parser(Cause::ALL, Cause::code))]
    cause: Vec<String>,
    /// Show only flows that the client's node (source) or the server's node (destination) reported
    #[arg(long, value_name = "SIDE", action = ArgAction::Append, value_parser = ["source", "destination"])]
    reporter: Vec<String>,
    /// Show only rejected flows. Short for --class rejected
    #[arg(long, action = ArgAction::Append, num_args = 0, default_missing_value = "true", value_parser = clap::value_parser!(bool))]
    rejected: Vec<bool>,
    /// Show only failed requests, including the errors that applications answered
    #[arg(long, action = ArgAction::Append, num_args = 0, default_missing_value = "true", value_parser = clap::value_parser!(bool))]
    failures: Vec<bool>,
}

/// Returns the filters in the order of the command line.
pub(super) fn read_filters(matches: &ArgMatches) -> Result<Vec<Filter>, clap::Error> {
    // `None` stands for `--not`.
    let mut args: Vec<(usize, Option<FilterCondition>)> = Vec::new();
    args.extend(matches.indices_of("not").into_iter().flatten().map(|index| (index, None)));
    let mut add = |conditions: Vec<(usize, FilterCondition)>| {
        args.extend(conditions.into_iter().map(|(index, condition)| (index, Some(condition))));
    };
    add(conditions(matches, "namespace", FilterCondition::Namespace));
    add(conditions(matches, "pod", FilterCondition::Pod));
    add(conditions(matches, "from_pod", FilterCondition::FromPod));
    add(conditions(matches, "to_pod", FilterCondition::ToPod));
    add(conditions(matches, "from", FilterCondition::From));
    add(conditions(matches, "to", FilterCondition::To));
    add(conditions(matches, "ip", FilterCondition::Ip));
    add(conditions(matches, "from_ip", FilterCondition::FromIp));
    add(conditions(matches, "to_ip", FilterCondition::ToIp));
    add(conditions(matches, "port", FilterCondition::Port));
    add(conditions(matches, "workload", FilterCondition::Workload));
    add(conditions(matches, "class", FilterCondition::Class));
    add(conditions(matches, "reason", FilterCondition::Reason));
    add(conditions(matches, "cause", FilterCondition::Cause));
    add(conditions(matches, "reporter", FilterCondition::Reporter));
    add(conditions(matches, "rejected", |_: bool| FilterCondition::Class(Class::Rejected.code().to_owned())));
    add(conditions(matches, "failures", |_: bool| FilterCondition::Failure));
    args.sort_by_key(|(index, _)| *index);

    let mut filters = Vec::new();
    let mut negated = false;
    for (_, condition) in args {
        match condition {
            None if negated => {
                return Err(usage_error(ErrorKind::ArgumentConflict, "--not is given twice before the same filter"));
            }
            None => negated = true,
            Some(condition) => filters.push(Filter { negated: std::mem::take(&mut negated), condition }),
        }
    }
    if negated {
        let message = "--not needs a filter after it, as in --not --class unmeshed";
        return Err(usage_error(ErrorKind::MissingRequiredArgument, message));
    }
    Ok(filters)
}

/// Returns the conditions of one flag, each with its place on the command line.
fn conditions<T: Any + Clone + Send + Sync>(
    matches: &ArgMatches,
    id: &str,
    condition: impl Fn(T) -> FilterCondition,
) -> Vec<(usize, FilterCondition)> {
    let indices = matches.indices_of(id).into_iter().flatten();
    let values = matches.get_many::<T>(id).into_iter().flatten();
    indices.zip(values.map(|value| condition(value.clone()))).collect()
}

fn code_parser<T: Copy>(all: &[T], code: impl Fn(T) -> &'static str) -> impl TypedValueParser<Value = String> {
    PossibleValuesParser::new(all.iter().map(|value| code(*value)))
}

fn parse_range(text: &str) -> Result<IpNet, String> {
    let range = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    range.map_err(|_| "expected an address such as 10.244.1.7, or a range such as 10.244.0.0/16".to_owned())
}

/// Parses a destination. Records have the names of pods and Services, so a DNS name is read as the name of one.
fn parse_server(text: &str) -> Result<Destination, String> {
    let mut party: Destination = text.parse().map_err(|error| format!("it {error}"))?;
    if let DestinationHost::Dns(name) = &party.host {
        party.host = DestinationHost::Object(name.parse()?);
    }
    match party.port {
        Some(DestinationPort::Name(_)) => Err("records have no names of ports; use the port's number".to_owned()),
        _ => Ok(party),
    }
}

fn parse_client(text: &str) -> Result<Destination, String> {
    let party = parse_server(text).ok().filter(|party| party.port.is_none());
    party.ok_or_else(|| "expected a pod, a workload or an IP, such as shop/web-0 or deploy/web".to_owned())
}
