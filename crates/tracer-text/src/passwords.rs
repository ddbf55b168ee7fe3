//! Hides the user and the password of a host in the records that older releases have stored.

use std::borrow::Cow;

/// The replacement for a user and a password. The `@` stays, because a proxy finds no route for such a host.
pub(crate) const HIDDEN: &str = "hidden";

/// Returns a line of JSON without the `USER:PASSWORD` before any `@`, and without the `USER` of a host.
pub fn hide_passwords(line: &str) -> Cow<'_, str> {
    if !line.contains('@') {
        return Cow::Borrowed(line);
    }
    let mut hidden = String::with_capacity(line.len());
    for word in line.split_inclusive([' ', '"', '`']) {
        let is_host = [r#""host":""#, "Host ", "host for ", "authority "].iter().any(|start| hidden.ends_with(start));
        match word.rsplit_once('@') {
            Some((user, host))
                if is_host || user.contains(':') && !user.contains('/') && !host.starts_with("sha256:") =>
            {
                hidden.extend([HIDDEN, "@", host]);
            }
            _ => hidden.push_str(word),
        }
    }
    Cow::Owned(hidden)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hides_passwords_and_nothing_else() {
        for user in ["ann:SECRET", "SECRET", "ann:SEC/RET", r"a@b:S\\E@T"] {
            let line = |user| format!(r#"{{"host":"{user}@web:80","text":"HTTP/1.1 with Host {user}@web:80"}}"#);
            assert_eq!(hide_passwords(&line(user)), line(HIDDEN));
        }
        for text in ["ann@example.com", "https://issuer/ann@example.com", "web:1@sha256:ab", r#"{\"a\":\"b@c\"}"#] {
            let line = format!(r#"{{"host":"web:80","text":"{text}"}}"#);
            assert_eq!(hide_passwords(&line), line);
        }
    }
}
