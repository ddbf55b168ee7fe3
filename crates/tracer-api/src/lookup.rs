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
            "The client has more DNS questions without an address than the probes read, so failed look-ups may be missing.",
            "Look for the client's other failed look-ups; if it has none, a lower `ndots` or a dot at the end of its names shortens its searches.",
        ),
        _ => return None,
    };
    Some(VerdictText { explanation, remedy, fix_goal: FixGoal::Nothing })
}
