//! Converts the engine's DNS look-ups to the public ones.

use crate::record::Lookup;
use tracer_engine::socket::{self, LookupResult};
use tracer_istio::verdict::{FixGoal, VerdictText};

impl From<&socket::Lookup> for Lookup {
    fn from(socket::Lookup { name, result, other_names, is_tcp, has_worked: _ }: &socket::Lookup) -> Self {
        let transport = if *is_tcp { "tcp" } else { "udp" }.into();
        Self { name: name.clone(), result: result.code().into(), transport, other_names: *other_names }
    }
}

impl Lookup {
    /// Returns whether the name has an address again.
    pub fn is_resolved(&self) -> bool {
        self.result == LookupResult::Resolved.code()
    }

    /// Returns whether the client's look-ups were beyond the limits of the probes.
    pub fn is_unread(&self) -> bool {
        self.result == LookupResult::Unread.code()
    }
}

/// Returns the text for a result that is no failure, and so has no reason.
pub(crate) fn notice_text(result: LookupResult) -> Option<VerdictText> {
    let (explanation, remedy) = match result {
        LookupResult::Resolved => ("A name whose look-up has failed before has an address now.", "Nothing."),
        LookupResult::Unread => (
            "The client has exceeded its limit of DNS questions, or a table that all pods of the node share was full, so failed look-ups may be missing.",
            "Look for a pod with many look-ups on the client's node; a lower `ndots` or a dot at the end of its names shortens its searches.",
        ),
        _ => return None,
    };
    Some(VerdictText { explanation, remedy, fix_goal: FixGoal::Nothing })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unread_lookups_may_be_caused_by_another_pod() {
        let text = notice_text(LookupResult::Unread).unwrap();
        assert!(text.explanation.contains("all pods of the node"));
        assert!(text.remedy.contains("on the client's node"));
    }
}
