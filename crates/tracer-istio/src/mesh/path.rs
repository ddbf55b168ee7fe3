//! How proxies normalize the path of a request (`PathUtil::canonicalPath` and `mergeSlashes` in Envoy).

use super::facts::PathNormalization;

/// Returns the normalized path with its query, or `None` if it stays the same.
pub(crate) fn normalize_path(target: &str, level: PathNormalization) -> Option<String> {
    let (path, query) = target.split_at(target.find(['?', '#']).unwrap_or(target.len()));
    if level == PathNormalization::None
        || !path.starts_with('/')
        || !path.contains(['.', '%', '\\']) && !path.contains("//")
    {
        return None;
    }
    let decoded = decode(path, level == PathNormalization::DecodeAndMergeSlashes).replace('\\', "/");
    let mut segments = Vec::new();
    for segment in decoded[1..].split('/') {
        match segment {
            "." => {}
            ".." => drop(segments.pop()),
            _ => segments.push(segment),
        }
    }
    // A path that ends with a dot segment names a directory.
    segments.extend((decoded.ends_with("/.") || decoded.ends_with("/..")).then_some(""));
    if level >= PathNormalization::MergeSlashes {
        let last = segments.pop();
        segments.retain(|segment| !segment.is_empty());
        segments.extend(last);
    }
    Some(format!("/{}{query}", segments.join("/"))).filter(|normalized| normalized != target)
}

/// Decodes the escapes of the characters that need none (RFC 3986, section 2.3), and optionally those of slashes.
fn decode(path: &str, with_slashes: bool) -> String {
    let is_decoded = |c: &char| c.is_ascii_alphanumeric() || "-._~".contains(*c) || with_slashes && "/\\".contains(*c);
    let mut parts = path.split('%');
    let mut decoded = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let digits = part.get(..2).filter(|digits| digits.bytes().all(|byte| byte.is_ascii_hexdigit()));
        let escaped = digits.and_then(|digits| u8::from_str_radix(digits, 16).ok()).map(char::from).filter(is_decoded);
        decoded.push(escaped.unwrap_or('%'));
        decoded.push_str(&part[if escaped.is_some() { 2 } else { 0 }..]);
    }
    decoded
}

#[cfg(test)]
mod tests {
    use super::PathNormalization::{Base, DecodeAndMergeSlashes, MergeSlashes, None};
    use super::*;

    #[test]
    fn normalizes_as_envoy_does() {
        for (level, path, expected) in [
            (None, "/a/../b", "/a/../b"),
            (Base, "/a/../admin/x?to=/../b", "/admin/x?to=/../b"),
            (Base, "/../../a/./b/..", "/a/"),
            (Base, "/a/%2e%2E/%61dmin", "/admin"),
            (Base, "/a\\..\\b", "/b"),
            (Base, "//a/b.c/..d", "//a/b.c/..d"),
            (Base, "/a%2fb%2%+1%é", "/a%2fb%2%+1%é"),
            (MergeSlashes, "//admin///x//", "/admin/x/"),
            (MergeSlashes, "/a%2F..%2Fb", "/a%2F..%2Fb"),
            (DecodeAndMergeSlashes, "/a%2F..%2f%5Cb", "/b"),
            (Base, "*", "*"),
        ] {
            assert_eq!(normalize_path(path, level).as_deref().unwrap_or(path), expected, "{level:?}");
        }
    }
}
