//! Lets a socket reuse what the probes have read of a segment at its sender.
//!
//! An application and its sidecar share a node, so one CPU usually sends their segment and receives it at once. NAT changes
//! a segment's addresses, but not its sequence number (trap 13).

use aya_ebpf::macros::map;
use aya_ebpf::maps::PerCpuArray;
use tracer_common::direction::SENT;

use crate::answers::Payload;

#[repr(C)]
struct LastSent {
    /// The segment's key xor `result`. So the two words fit no segment if an interrupt has replaced one of them.
    check: u64,
    result: u64,
}

#[map]
static LAST_SENT: PerCpuArray<LastSent> = PerCpuArray::with_max_entries(1, 0);

/// Returns the result of `read`, which must depend only on the payload and on whether a client has sent it.
#[inline(always)]
pub fn read_once(payload: &mut Payload<'_>, read: impl FnOnce(&mut Payload<'_>) -> u64) -> u64 {
    let Some(last) = LAST_SENT.get_ptr_mut(0) else { return 0 };
    let segment = u64::from(payload.segment.sequence) << 32 | u64::from(payload.segment.length) << 1;
    let key = segment | u64::from(payload.is_from_client());
    // SAFETY: aligned words of a map.
    unsafe {
        if payload.direction != SENT {
            let result = (&raw const (*last).result).read_volatile();
            return if (&raw const (*last).check).read_volatile() ^ result == key { result } else { read(payload) };
        }
        let result = read(payload);
        (&raw mut (*last).result).write_volatile(result);
        (&raw mut (*last).check).write_volatile(key ^ result);
        result
    }
}
