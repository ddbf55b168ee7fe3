//! Reads the frames of a segment from a copy, so that one call of a helper serves many of them.

use aya_ebpf::macros::map;
use aya_ebpf::maps::PerCpuArray;

use crate::answers::Payload;
use crate::http2_frame::FRAME_HEADER;
use crate::live_sockets::argument;
use crate::packet::PayloadSpan;

const WINDOW: usize = 256;
/// The longest header block that is examined.
const MAX_BLOCK: u32 = 64;

#[repr(C)]
struct WindowCopy {
    /// A hash of the socket and the segment. An interrupt can take the copy for another one.
    owner: u64,
    /// The position of the copy in the payload, and its length.
    start: u32,
    length: u32,
    /// The position in the copy of the next header field. In a register, the verifier would follow each of its values.
    field: u64,
    /// Room for reading a word at any position.
    words: [u64; WINDOW / 8 + 1],
}

#[map]
static WINDOWS: PerCpuArray<WindowCopy> = PerCpuArray::with_max_entries(1, 0);

/// The bytes from the start of a frame on. What was read counts only if `is_intact` holds afterwards.
pub struct Window {
    copy: *mut WindowCopy,
    owner: u64,
    /// The position of the frame in the copy.
    at: u32,
    /// The number of bytes that can be read.
    length: u32,
}

impl Window {
    /// Returns the bytes from this position of the payload on. A position just below 0 is in the TCP header.
    #[inline(always)]
    pub fn open(payload: &Payload<'_>, at: u32) -> Option<Self> {
        let PayloadSpan { sequence, offset, length } = payload.segment;
        let (copy, rest) = (WINDOWS.get_ptr_mut(0)?, length.wrapping_sub(at));
        let owner = payload.hash_socket() ^ (u64::from(sequence) << 1 | u64::from(payload.direction));
        let length = rest.min(FRAME_HEADER + MAX_BLOCK);
        // SAFETY: an entry of a map. Each access is volatile.
        unsafe {
            let skipped = at.wrapping_sub((&raw const (*copy).start).read_volatile());
            let is_copied =
                u64::from(skipped) + u64::from(length) <= (&raw const (*copy).length).read_volatile().into();
            let window = Self { copy, owner, at: skipped, length };
            if is_copied && window.is_intact() {
                return Some(window);
            }
            (&raw mut (*copy).owner).write_volatile(owner);
            (&raw mut (*copy).start).write_volatile(at);
            let span = PayloadSpan { sequence, offset: offset.wrapping_add(at), length: rest };
            let copied = span.copy::<WINDOW>(&payload.ctx, (&raw mut (*copy).words).cast());
            // A run that has interrupted this one may still need its copy, of which the helper has overwritten a part.
            if copied.is_none() || !window.is_intact() {
                (&raw mut (*copy).owner).write_volatile(0);
            }
            (&raw mut (*copy).length).write_volatile(copied?);
            Some(Self { at: 0, ..window })
        }
    }

    #[inline(always)]
    pub fn is_intact(&self) -> bool {
        // SAFETY: an aligned word of a map.
        unsafe { (&raw const (*self.copy).owner).read_volatile() == self.owner }
    }

    #[inline(always)]
    pub fn has(&self, bytes: u32) -> bool {
        bytes <= self.length
    }

    /// Returns eight bytes in memory order. Those beyond the window have no meaning.
    #[inline(always)]
    pub fn read(&self, at: u32) -> u64 {
        // SAFETY: an entry of a map.
        unsafe { read_word(self.copy, self.at.wrapping_add(at).into()) }
    }
}

/// Returns whether the header block at this position begins with a byte that `fits`, and leaves HPACK's table as it is. It
/// may have up to 16 fields: short references, and values for static names that are not added to the table, as for
/// `content-length`.
#[inline(always)]
pub fn is_constant_block(payload: &Payload<'_>, start: u32, length: u32, fits: impl Fn(u8) -> bool) -> bool {
    if length.wrapping_sub(1) >= MAX_BLOCK || start + length > payload.segment.length {
        return false;
    }
    let Some(window) = Window::open(payload, start) else { return false };
    fits(window.read(0) as u8)
        && skip_constant_fields(window.copy, window.at, window.at.wrapping_add(length)) != 0
        && window.is_intact()
}

/// # Safety
/// `copy` must be valid for reads.
#[inline(always)]
#[expect(clippy::cast_ptr_alignment, reason = "the kernel allows unaligned reads of a map on amd64 and arm64")]
unsafe fn read_word(copy: *const WindowCopy, at: u64) -> u64 {
    // SAFETY: the caller's promise. The mask keeps the word within the array.
    unsafe { (&raw const (*copy).words).cast::<u8>().add(at as usize & (WINDOW - 1)).cast::<u64>().read_volatile() }
}

/// Returns 1 if the fields that leave the table as it is reach exactly up to `end` (RFC 7541, section 6).
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn skip_constant_fields(copy: *mut WindowCopy, start: u32, end: u32) -> u32 {
    /// The first byte of a literal that is not indexed, or never, and whose name has an index from 15 on.
    const LITERALS: [u8; 2] = [0x0f, 0x1f];
    /// The static table ends at 61.
    const LAST_STATIC_NAME: u8 = 61 - 15;
    /// The first byte of an integer with seven bits that goes on in further bytes.
    const LONG: u8 = 0x7f;
    let Some(copy) = argument(copy) else { return 0 };
    let field = &raw mut copy.field;
    // SAFETY: an entry of a map. Each access is volatile.
    unsafe {
        field.write_volatile(start.into());
        for _ in 0..16 {
            let at = field.read_volatile();
            if at >= end.into() {
                break;
            }
            let [first, name, length, ..] = read_word(copy, at).to_ne_bytes();
            if first > 0x80 && first & LONG != LONG {
                field.write_volatile(at + 1);
            } else if (first == LITERALS[0] || first == LITERALS[1])
                && name <= LAST_STATIC_NAME
                && length & LONG != LONG
            {
                field.write_volatile(at + 3 + u64::from(length & LONG));
            } else {
                return 0;
            }
        }
        (field.read_volatile() == end.into()).into()
    }
}
