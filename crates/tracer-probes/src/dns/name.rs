//! The names in DNS questions: their wire format, and how the names of one search are related.

use std::fmt::Write;

/// The limits of RFC 1035, in bytes on the wire.
const MAX_LABEL: usize = 63;
const MAX_NAME: usize = 255;

/// The cluster domain that needs no `svc` to be recognized.
const USUAL_DOMAIN: &str = ".cluster.local";

/// Parses the name at the start of `bytes`. Returns it in lower case and without the final dot. A byte that is no
/// printable ASCII character, a dot within a label and a backslash become `\DDD`, as in zone files.
///
/// Returns `None` for the root, for a name that is cut off or too long, and for a compression pointer. A question is the
/// first name of its message, so it has nothing to point at.
pub fn parse_name(bytes: &[u8]) -> Option<String> {
    let mut rest = &bytes[..bytes.len().min(MAX_NAME)];
    let mut name = String::with_capacity(64);
    loop {
        let (&length, after) = rest.split_first()?;
        match usize::from(length) {
            0 => return name.pop().map(|_| name),
            length @ 1..=MAX_LABEL => {
                let (label, after) = after.split_at_checked(length)?;
                for &byte in label {
                    if byte.is_ascii_graphic() && !matches!(byte, b'.' | b'\\') {
                        name.push(char::from(byte.to_ascii_lowercase()));
                    } else {
                        write!(name, "\\{byte:03}").ok()?;
                    }
                }
                name.push('.');
                rest = after;
            }
            _ => return None,
        }
    }
}

/// Returns whether `name` is `stem`, or `stem` with a domain behind it.
pub(super) fn begins_with(name: &str, stem: &str) -> bool {
    name.strip_prefix(stem).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// Returns the labels with which both names begin.
pub(super) fn common_stem<'n>(one: &'n str, other: &str) -> &'n str {
    let ends = one.match_indices('.').map(|(end, _)| end).chain([one.len()]);
    ends.map(|end| &one[..end]).take_while(|stem| begins_with(other, stem)).last().unwrap_or_default()
}

/// Returns the names that become `name` with one of the kubelet's search domains: `NAMESPACE.svc.DOMAIN`, `svc.DOMAIN`
/// and `DOMAIN`. There are none if `name` is not in the cluster's domain.
pub(super) fn cluster_stems(name: &str) -> impl Iterator<Item = &str> + Clone {
    let before_svc = name.rfind(".svc.").map(|end| &name[..end]);
    let before_namespace = before_svc.and_then(|stem| Some(stem.rsplit_once('.')?.0));
    [before_namespace, before_svc, name.strip_suffix(USUAL_DOMAIN)].into_iter().flatten()
}

pub(super) fn is_in_cluster(name: &str) -> bool {
    cluster_stems(name).next().is_some()
}

/// Returns whether a resolver can ask for `next` right after `name`, which is in the cluster's domain and was the first
/// name of its search. The kubelet's domains come first in the search path, and each is one label shorter.
pub(super) fn is_next_in_cluster(name: &str, next: &str) -> bool {
    let stem = common_stem(name, next);
    let [domain, next_domain] = [name, next].map(|name| name.get(stem.len() + 1..).unwrap_or_default());
    let is_shorter = domain
        .split_once('.')
        .is_some_and(|(label, rest)| rest == next_domain && (label == "svc" || rest.starts_with("svc.")));
    let follows_last = !name.contains(".svc.") && cluster_stems(name).any(|own| begins_with(next, own));
    stem == name || stem == next || follows_last || is_shorter
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn parses_a_name_and_ignores_what_follows_it() {
        assert_eq!(parse_name(b"\x03Web\x04shop\0\0\x01\0\x01").as_deref(), Some("web.shop"));
    }

    #[test]
    fn escapes_control_characters_dots_and_other_bytes() {
        let name = parse_name(b"\x08a\x1b[2J\n\\\xff\x04b. c\0").unwrap();
        assert_eq!(name, r"a\027[2j\010\092\255.b\046\032c");
    }

    #[test]
    fn refuses_pointers_and_names_that_are_cut_off_or_too_long() {
        let longest = [[&[63][..], &[b'a'; 63]].concat().repeat(3), vec![61], vec![b'a'; 61], vec![0]].concat();
        assert_eq!(parse_name(&longest).map(|name| name.len()), Some(253));
        let too_long = [&b"\x01a"[..], &longest].concat();
        let long_label = [&[64][..], &[b'a'; 64], &[0]].concat();
        for bytes in [&b""[..], b"\0", b"\xc0\x00", b"\x01a\xc0\x00", b"\x03we", b"\x03web", &too_long, &long_label] {
            assert_eq!(parse_name(bytes), None, "{bytes:?}");
        }
    }

    #[test]
    fn knows_the_order_of_the_kubelets_search_path() {
        let first = "db.shop.svc.cluster.local";
        for next in ["db.svc.cluster.local", "db.shop.cluster.local", "db", &format!("{first}.shop.svc.cluster.local")]
        {
            assert!(is_next_in_cluster(first, next), "{next}");
        }
        for next in ["db.blog.svc.cluster.local", "db.example.com"] {
            assert!(!is_next_in_cluster(first, next), "{next}");
        }
        assert!(is_next_in_cluster("db.shop.shop.svc.corp", "db.shop.svc.corp"));
        assert!(!is_next_in_cluster("db.blog.shop.svc.cluster.local", first));
        assert!(is_next_in_cluster("db.cluster.local", "db.ec2.internal"));
    }

    proptest! {
        #[test]
        fn a_parsed_name_is_printable(bytes in prop::collection::vec(prop_oneof![0_u8..8, any::<u8>()], 0..300)) {
            if let Some(name) = parse_name(&bytes) {
                prop_assert!(name.bytes().all(|byte| byte.is_ascii_graphic()) && name.len() <= 4 * MAX_NAME);
            }
        }
    }
}
