//! Counts each container's open sockets for which the maps have no room. A request can hang on one long after its last packet.

use tracer_common::SocketInfo;
use tracer_common::budget::shed;

use crate::budget;
use crate::live_sockets::argument;
use crate::ring::{self, SharedWord};

/// The values of `change`. A socket has `LEFT` when it closes or gets an entry.
pub const OPENED: u32 = 0;
pub const USED: u32 = 1;
pub const LEFT: u32 = 2;

static HAS_LACKED_ROOM: SharedWord = SharedWord::new(0);

#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn note_untracked(socket: *mut SocketInfo, change: u32) -> u32 {
    if change == LEFT && HAS_LACKED_ROOM.read() == 0 {
        return 0;
    }
    HAS_LACKED_ROOM.write(1);
    let Some(budget) = argument(socket).and_then(|socket| budget::find(socket)) else { return 0 };
    let has_any = budget.untracked.cast_signed() > 0;
    let by = match change {
        LEFT if has_any => u64::MAX,
        LEFT => return 0,
        // An older socket that the scan at the start has missed was not counted.
        USED => u64::from(!has_any),
        _ => 1,
    };
    // SAFETY: an aligned word of a map.
    unsafe { ring::atomic_add(&raw mut budget.untracked, by) };
    budget::add(budget, shed::UNTRACKED);
    if change == USED {
        budget::add(budget, shed::HIDDEN);
    }
    1
}
