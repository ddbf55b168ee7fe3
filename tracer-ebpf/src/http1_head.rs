//! Recognizes the parts of the head of an HTTP/1 response, and reads a whole head with one call of a helper.

use aya_ebpf::bindings::__sk_buff;
use aya_ebpf::macros::map;
use aya_ebpf::maps::PerCpuArray;
use aya_ebpf::programs::SkBuffContext;
use tracer_common::dialogue::answer_part::{BODY, CHUNK_SIZE, NONE, STATUS};

use crate::answers::{AGAIN, take_four};
use crate::packet::{PayloadSpan, RawPacket};

/// A longer head, or one with more than about 12 lines, is left to the module `http1`.
const MAX_HEAD: usize = 512;
const MAX_DIGITS: u32 = 10;

const MORE: u32 = AGAIN;
const END: u32 = 1;
const UNUSUAL: u32 = 2;

/// A copy of the start of a segment. What the steps find is here too.
#[repr(C)]
struct HeadCopy {
    /// The socket whose segment this is. An interrupt can take the copy for another one.
    cookie: u64,
    /// The number of copied bytes, and the position of the next one to read.
    length: u32,
    at: u32,
    /// The position of the value of `content-length`, or 0.
    length_at: u32,
    is_chunked: u32,
    /// Room for reading four words at any position of the head.
    words: [u64; MAX_HEAD / 8 + 4],
}

#[map]
static HEADS: PerCpuArray<HeadCopy> = PerCpuArray::with_max_entries(1, 0);

/// What the head of a success shows of its response.
#[derive(Clone, Copy)]
pub struct SuccessHead {
    pub length: u32,
    /// A value of `answer_part`.
    pub next_part: u8,
    /// The length of the body.
    pub body: u64,
}

impl SuccessHead {
    /// `MAX_HEAD` fits into 16 bits, and `MAX_DIGITS` into 40.
    #[inline(always)]
    fn pack(self) -> u64 {
        self.body << 24 | u64::from(self.next_part) << 16 | u64::from(self.length)
    }

    #[inline(always)]
    pub fn unpack(word: u64) -> Option<Self> {
        (word != 0).then_some(Self { length: (word as u16).into(), next_part: (word >> 16) as u8, body: word >> 24 })
    }
}

/// Returns a word that has this byte eight times.
pub const fn spread(byte: u8) -> u64 {
    u64::from_ne_bytes([byte; 8])
}

const fn word(bytes: [u8; 8]) -> u64 {
    u64::from_le_bytes(bytes)
}

/// Returns the status of the line that begins with these bytes, or 0 if it is no status line.
#[inline(always)]
pub fn parse_status([first, second]: [u64; 2]) -> u16 {
    let [x, y, z] = [8, 16, 24].map(|bit| u16::from(((second >> bit) as u8).wrapping_sub(b'0')));
    let is_status = first << 8 == word(*b"\0HTTP/1.") && second as u8 == b' ';
    if is_status && x < 10 && y < 10 && z < 10 { x * 100 + y * 10 + z } else { 0 }
}

#[inline(always)]
pub fn is_content_length([first, second]: [u64; 2]) -> bool {
    first | spread(0x20) == word(*b"content-") && (second | spread(0x20)) << 8 == word(*b"\0length:")
}

#[inline(always)]
pub fn is_transfer_encoding([first, second]: [u64; 2]) -> bool {
    first | spread(0x20) == word(*b"transfer") && second | spread(0x20) == word(*b"-encodin")
}

/// Reads the head of a response that has a body and is no error, at the start of a payload. Returns the packed
/// `SuccessHead`, or 0 for any other payload. `waiting` is the number of requests without a response.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn read_success(packet: *mut __sk_buff, cookie: u64, offset: u32, length: u32, waiting: u32) -> u64 {
    let Some(copy) = HEADS.get_ptr_mut(0) else { return 0 };
    // SAFETY: `copy` is an entry of a map. Each access is volatile, and the cookie shows at the end whether another run
    // has written to it.
    unsafe {
        (&raw mut (*copy).cookie).write_volatile(cookie);
        let span = PayloadSpan { sequence: 0, offset, length };
        let Some(length) = span.copy::<MAX_HEAD>(&SkBuffContext::from_raw(packet), (&raw mut (*copy).words).cast())
        else {
            return 0;
        };
        if !matches!(parse_status(read_at(copy, 0)), 200..=203 | 205..=303 | 305..=399) {
            return 0;
        }
        // Two responses in one segment can look like one with a long head.
        if waiting == 1
            && let Some(head) = read_like_last(copy, span.length)
            && (&raw const (*copy).cookie).read_volatile() == cookie
        {
            return head.pack();
        }
        (&raw mut (*copy).length_at).write_volatile(0);
        (&raw mut (*copy).is_chunked).write_volatile(0);
        (&raw mut (*copy).length).write_volatile(length);
        (&raw mut (*copy).at).write_volatile(12);
        if take_four(
            #[inline(always)]
            || {
                take_four(
                    #[inline(always)]
                    || read_head_line(copy),
                )
            },
        ) != END
        {
            return 0;
        }
        let (next_part, body) = match (&raw const (*copy).length_at).read_volatile() {
            _ if (&raw const (*copy).is_chunked).read_volatile() != 0 => (CHUNK_SIZE, 0),
            0 => (NONE, 0),
            at => match read_length(copy, at) {
                Some(0) => (STATUS, 0),
                Some(left) => (BODY, left),
                None => return 0,
            },
        };
        let length = (&raw const (*copy).at).read_volatile() + 2;
        if (&raw const (*copy).cookie).read_volatile() != cookie {
            return 0;
        }
        SuccessHead { length, next_part, body }.pack()
    }
}

/// Reads a segment that is a whole response, and has `content-length` where the last head had it. The heads of one server
/// are mostly alike, so this saves the search for each line.
///
/// # Safety
/// `copy` must be valid for reads.
#[inline(always)]
unsafe fn read_like_last(copy: *const HeadCopy, length: u32) -> Option<SuccessHead> {
    // SAFETY: the caller's promise.
    unsafe {
        let at = (&raw const (*copy).length_at).read_volatile();
        let [first, second] = read_at(copy, at.checked_sub(16)?);
        if first as u8 != b'\n' || !is_content_length([first >> 8 | second << 56, second >> 8]) {
            return None;
        }
        let body = read_length(copy, at)?;
        let end =
            u64::from(length).checked_sub(body).filter(|end| (u64::from(at) + 6..=MAX_HEAD as u64).contains(end))?;
        let [last] = read_at(copy, end as u32 - 4);
        let next_part = if body == 0 { STATUS } else { BODY };
        (last as u32 == u32::from_le_bytes(*b"\r\n\r\n")).then_some(SuccessHead { length: end as u32, next_part, body })
    }
}

/// # Safety
/// `copy` must be valid for reads.
#[inline(always)]
#[expect(clippy::cast_ptr_alignment, reason = "the kernel allows unaligned reads of a map on amd64 and arm64")]
unsafe fn read_at<const N: usize>(copy: *const HeadCopy, at: u32) -> [u64; N] {
    // LLVM would drop the mask where it knows the range, but the verifier needs it.
    // SAFETY: the caller's promise. The mask keeps four words within the array.
    unsafe {
        let at = (&raw const at).read_volatile() as usize & (MAX_HEAD - 1);
        let words = (&raw const (*copy).words).cast::<u8>().add(at).cast::<u64>();
        core::array::from_fn(|index| words.add(index).read_volatile())
    }
}

/// Moves to the next line, or by 32 bytes, and notes the headers that frame the body. Returns `MORE`, `END` at the empty
/// line, or `UNUSUAL`.
///
/// # Safety
/// `copy` must be valid for reads and writes.
#[inline(always)]
unsafe fn read_head_line(copy: *mut HeadCopy) -> u32 {
    // SAFETY: the caller's promise.
    unsafe {
        let start = (&raw const (*copy).at).read_volatile();
        let mut line = None;
        for (skipped, word) in [0, 8, 16, 24].into_iter().zip(read_at::<4>(copy, start)) {
            let other = word ^ spread(b'\n');
            // The lowest set bit is in the first byte that is a line feed.
            let found = other.wrapping_sub(spread(1)) & !other & spread(0x80);
            if found != 0 {
                let first = found.isolate_lowest_one() >> 7;
                line = Some(start + skipped + (first.wrapping_mul(0x0102_0304_0506_0708) >> 56) as u32);
                break;
            }
        }
        let at = line.unwrap_or(start + 32);
        (&raw mut (*copy).at).write_volatile(at);
        if at + 2 > (&raw const (*copy).length).read_volatile() {
            return UNUSUAL;
        }
        let name = read_at(copy, at);
        if line.is_none() {
            return MORE;
        } else if name[0] as u8 <= b'\r' {
            return if name[0] as u16 == u16::from_le_bytes(*b"\r\n") { END } else { UNUSUAL };
        } else if is_transfer_encoding(name) {
            (&raw mut (*copy).is_chunked).write_volatile(1);
        } else if is_content_length(name) && (&raw const (*copy).length_at).read_volatile() == 0 {
            (&raw mut (*copy).length_at).write_volatile(at + 15);
        }
    }
    MORE
}

/// Reads a value of the form ` 123\r`.
///
/// # Safety
/// `copy` must be valid for reads.
#[inline(always)]
unsafe fn read_length(copy: *const HeadCopy, at: u32) -> Option<u64> {
    // SAFETY: the caller's promise.
    let [first, second] = unsafe { read_at(copy, at) };
    let (mut bytes, mut rest, mut value) = (first >> 8 | second << 56, second >> 8, 0);
    for _ in 0..MAX_DIGITS {
        let digit = (bytes as u8).wrapping_sub(b'0');
        if digit > 9 {
            break;
        }
        (value, bytes, rest) = (value * 10 + u64::from(digit), bytes >> 8 | rest << 56, rest >> 8);
    }
    (first as u8 == b' ' && bytes as u8 == b'\r').then_some(value)
}
