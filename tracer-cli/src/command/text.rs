//! Colours and phrases that the text output of all commands has in common.
//!
//! No information is shown by colour alone. The colours are chosen so that people with red-green colour blindness can
//! distinguish them.

pub(super) use tracer_why::phrases::{count, describe_reason, describe_response, format_age};

use anstyle::{AnsiColor, Style};
use std::fmt::{self, Write};
use tracer_api::{Code, Failure, PatchedVerdict};
use tracer_istio::verdict::Class;
use tracer_istio::walk::outcome::Component;

pub(super) const DIM: Style = Style::new().dimmed();
pub(super) const BOLD: Style = Style::new().bold();

pub(super) fn class_style(class: &str) -> Style {
    match Class::from_code(class) {
        Some(Class::Rejected) => AnsiColor::Red.on_default().bold(),
        Some(Class::Undetermined) => AnsiColor::Magenta.on_default(),
        Some(Class::Unmeshed) => AnsiColor::Yellow.on_default(),
        _ => AnsiColor::Cyan.on_default(),
    }
}

pub(super) fn paint(text: &str, style: Style) -> String {
    format!("{style}{text}{style:#}")
}

/// Returns where a rejected or undetermined flow ended, such as `, ends in the network`. Returns an empty string if the
/// flow has another class or the place is unknown.
pub(super) fn describe_end(class: &str, ended_at: Option<&Code>) -> String {
    let place = ended_at.filter(|_| matches!(Class::from_code(class), Some(Class::Rejected | Class::Undetermined)));
    match place.map(|place| &**place) {
        None => String::new(),
        Some(place) if place == Component::SourceProxy.code() => ", ends at the source's proxy".to_owned(),
        Some(place) if place == Component::Network.code() => ", ends in the network".to_owned(),
        Some(place) if place == Component::DestinationProxy.code() => ", ends at the destination's proxy".to_owned(),
        Some(other) => format!(", ends at the {other}"),
    }
}

/// Describes how requests failed, such as `62 requests, 503 UC, written by the destination-proxy, at shop/web-0`.
pub(super) fn describe_failure(failure: &Failure, requests: u64) -> String {
    let parts = [
        Some(count(requests, "request")),
        describe_response(failure),
        failure.written_by.as_ref().map(|component| format!("written by the {component}")),
        failure.server.as_ref().map(|server| format!("at {}/{}", server.namespace, server.pod)),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

/// Returns `client -> server` in at most `width` columns. If one name is short, the other can have more than half of
/// the width.
pub(super) fn join_endpoints(client: &str, server: &str, width: usize) -> String {
    const ARROW: &str = " -> ";
    let width = width.saturating_sub(ARROW.len());
    let (left, right) = (client.chars().count(), server.chars().count());
    let left = if left + right <= width { left } else { left.min((width / 2).max(width.saturating_sub(right))) };
    format!("{}{ARROW}{}", elide_middle(client, left), elide_endpoint(server, width - left))
}

/// Shortens a name like `elide_middle`, but keeps its port whole.
pub(super) fn elide_endpoint(name: &str, width: usize) -> String {
    let port = name.rfind(':').map_or("", |colon| &name[colon..]);
    let is_port = port.len() > 1 && port.bytes().skip(1).all(|byte| byte.is_ascii_digit());
    if is_port && port.len() < width {
        elide_middle(&name[..name.len() - port.len()], width - port.len()) + port
    } else {
        elide_middle(name, width)
    }
}

/// Shortens a name by cutting out its middle. Both ends matter: the beginning has the namespace, and the end
/// distinguishes the pods of a workload.
fn elide_middle(name: &str, width: usize) -> String {
    let chars: Vec<char> = name.chars().collect();
    if chars.len() <= width {
        return name.to_owned();
    }
    let kept = width.saturating_sub(1);
    let head = kept / 2;
    chars[..head].iter().chain(&['…']).chain(&chars[chars.len() - (kept - head)..]).collect()
}

pub(super) fn elide_end(text: &str, width: usize) -> String {
    if text.chars().count() <= width {
        return text.to_owned();
    }
    text.chars().take(width.saturating_sub(1)).chain(['…']).collect()
}

/// Writes a fix in three parts: warnings if it lowers protection, the verdict after the fix, and its shell commands.
/// The fix of a failure has no such verdict, because its route already works.
/// The commands are not indented, because the closing delimiter of a here-document must be at the start of its line.
pub(super) fn write_fix(
    patched: Option<&PatchedVerdict>,
    lowers_protection: &[String],
    commands: &[String],
    out: &mut String,
) -> fmt::Result {
    if patched.is_none() && commands.is_empty() {
        return Ok(());
    }
    for sentence in lowers_protection {
        writeln!(out, "{BOLD}Lowers protection:{BOLD:#} {sentence}")?;
    }
    if let Some(PatchedVerdict { class, reason, security }) = patched {
        let reason = reason.as_ref().map_or_default(|reason| format!(" {reason}"));
        writeln!(out, "After this patch: {}{reason}, security {security}", paint(class, class_style(class)))?;
    }
    writeln!(out)?;
    commands.iter().try_for_each(|command| writeln!(out, "{command}"))
}

/// Writes what the user must know before running the commands of a fix.
pub(super) fn write_warnings(warnings: &[String], columns: usize, out: &mut String) -> fmt::Result {
    warnings.iter().try_for_each(|warning| write_wrapped(&format!("Warning: {warning}"), "", columns, None, out))
}

/// Writes text in lines of at most `columns` characters. The first line begins with `margin`. The other lines are
/// indented by the width of `margin`.
pub(super) fn write_wrapped(
    text: &str,
    margin: &str,
    columns: usize,
    style: Option<Style>,
    out: &mut String,
) -> fmt::Result {
    let style = style.unwrap_or_default();
    let mut line = String::new();
    let mut prefix = margin.to_owned();
    let indent = " ".repeat(margin.chars().count());
    let width = columns.saturating_sub(indent.len());
    for word in text.split_whitespace() {
        if !line.is_empty() && line.chars().count() + 1 + word.chars().count() > width {
            writeln!(out, "{prefix}{}", paint(&line, style))?;
            line.clear();
            prefix.clone_from(&indent);
        }
        if !line.is_empty() {
            line.push(' ');
        }
        line.push_str(word);
    }
    writeln!(out, "{prefix}{}", paint(&line, style))
}
