//! Lists of names for the sentences about a fix.

/// The largest number of objects that one sentence names.
const MAX_NAMED: usize = 8;

/// Joins items as in `a, b and c`.
pub(super) fn join_with_and(items: &[String]) -> String {
    match items {
        [first @ .., last] if !first.is_empty() => format!("{} and {last}", first.join(", ")),
        _ => items.concat(),
    }
}

/// Joins the first items, and counts the others.
pub(super) fn name_some(items: &[String]) -> String {
    match items.split_at_checked(MAX_NAMED) {
        Some((first, others @ [_, ..])) => format!("{} and {} more", first.join(", "), others.len()),
        _ => join_with_and(items),
    }
}

/// Returns `port 80`, or `ports 80 and 443`.
pub(super) fn describe_ports(numbers: impl IntoIterator<Item = u16>) -> String {
    let numbers: Vec<String> = numbers.into_iter().map(|number| number.to_string()).collect();
    format!("port{} {}", if numbers.len() == 1 { "" } else { "s" }, join_with_and(&numbers))
}
