//! Numbers, verdicts and responses, for sentences.

use jiff::Timestamp;
use tracer_api::{Code, Failure, Problem, WhyAnswer};
use tracer_istio::verdict::Class;

/// Returns an age such as `42s`, `5m07s` or `3h20m`.
pub fn format_age(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3600 => format!("{}m{:02}s", seconds / 60, seconds % 60),
        _ => format!("{}h{:02}m", seconds / 3600, seconds / 60 % 60),
    }
}

/// Returns `1 flow` or `2 flows`.
pub fn count(number: u64, noun: &str) -> String {
    if number == 1 { format!("1 {noun}") } else { format!("{number} {noun}s") }
}

/// Returns the reason and its cause, such as `plaintext-to-strict (port-undeclared)`. Without a reason, returns the
/// reasons of all candidates, such as `blackhole | headless-tcp`. Appends the symptom, if there is one.
pub fn describe_reason<'c>(
    reason: Option<&Code>,
    cause: Option<&Code>,
    candidates: impl IntoIterator<Item = &'c Code>,
    symptom: Option<&Code>,
) -> String {
    let text = match (reason, cause) {
        (Some(reason), Some(cause)) => format!("{reason} ({cause})"),
        (Some(reason), None) => reason.to_string(),
        (None, _) => {
            let mut reasons: Vec<&str> = candidates.into_iter().map(|code| &**code).collect();
            reasons.sort_unstable();
            reasons.dedup();
            if reasons.is_empty() { "no candidate left".to_owned() } else { reasons.join(" | ") }
        }
    };
    match symptom {
        Some(symptom) => format!("{text}, {symptom}"),
        None => text,
    }
}

/// Returns what the client got and Envoy's response flag, such as `503 UC` or `gRPC 14`. Returns `None` if there is
/// neither.
pub fn describe_response(failure: &Failure) -> Option<String> {
    let grpc_status = failure.grpc_status.map(|status| format!("gRPC {status}"));
    let flag = failure.response_flag.as_ref().map(ToString::to_string);
    let parts: Vec<_> =
        [failure.status.map(|status| status.to_string()), grpc_status, flag].into_iter().flatten().collect();
    (!parts.is_empty()).then(|| parts.join(" "))
}

/// Returns the reason and the cause of a problem, or its candidates.
pub fn describe_verdict(problem: &Problem) -> String {
    let Problem { reason, cause, candidates, symptom, connecting, .. } = problem;
    if *connecting {
        return "no answer to its SYN yet".to_owned();
    }
    if reason.is_none() && candidates.is_empty() {
        return symptom.as_deref().unwrap_or("unknown reason").to_owned();
    }
    // One candidate alone would look like a reason.
    if let (None, [only]) = (reason, &candidates[..])
        && problem.class == Class::Rejected.code()
    {
        let cause = only.cause.as_ref().map_or_default(|cause| format!(" ({cause})"));
        return format!("possibly {}{cause}", only.reason);
    }
    let candidates = candidates.iter().map(|candidate| &candidate.reason);
    describe_reason(reason.as_ref(), cause.as_ref(), candidates, symptom.as_ref())
}

/// Returns the time of day. Adds the date unless it is that of the end of the answer's records.
pub fn format_time(answer: &WhyAnswer, time: Timestamp) -> String {
    let end = answer.covered_until.unwrap_or(answer.until);
    time.strftime(if is_same_day(time, end) { "%T" } else { "%F %T" }).to_string()
}

pub fn is_same_day(one: Timestamp, other: Timestamp) -> bool {
    const DAY: i64 = 24 * 60 * 60;
    one.as_second().div_euclid(DAY) == other.as_second().div_euclid(DAY)
}
