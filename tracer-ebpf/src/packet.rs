//! Parses packet headers and copies payload into event records.
//!
//! This module copies payload with `bpf_skb_load_bytes`, and never reads it directly. The payload of a sent packet lies
//! in separate pages, and not right after the packet's headers. A direct read past the headers would return unrelated
//! kernel memory.

use core::ffi::c_void;
use core::mem::MaybeUninit;
use core::ptr::NonNull;

use aya_ebpf::EbpfContext;
use aya_ebpf::bindings::{__sk_buff, bpf_sock};
use aya_ebpf::helpers::generated::bpf_skb_load_bytes;
use aya_ebpf::programs::SkBuffContext;
use tracer_common::{Event, FirstBytesBody};

use crate::ring;

/// A source of packet bytes.
pub trait ReadPacket {
    /// Reads N bytes, beginning `at` bytes after the start of the IP header.
    fn read_bytes<const N: usize>(&self, at: u32) -> Option<[u8; N]>;
}

impl ReadPacket for SkBuffContext {
    #[inline(always)]
    fn read_bytes<const N: usize>(&self, at: u32) -> Option<[u8; N]> {
        self.load(at as usize).ok()
    }
}

const TCP: u8 = 6;
const IP6_HEADER: u32 = 40;

/// The start of a TCP header, in network byte order.
type TcpWords = [u32; 4];

/// The addresses and the TCP header of a segment.
#[derive(Clone, Copy)]
pub struct SegmentHeader {
    pub source: [u8; 16],
    pub destination: [u8; 16],
    pub source_port: u16,
    pub destination_port: u16,
    pub sequence: u32,
    pub acknowledgement: u32,
    pub flags: u8,
}

impl SegmentHeader {
    /// Returns `None` if the packet is not TCP over IP.
    #[inline(always)]
    pub fn parse(packet: &impl ReadPacket) -> Option<Self> {
        let ip: [u8; 20] = packet.read_bytes(0)?;
        let at = tcp_header_offset(&ip)?;
        let (source, destination) = if ip[0] >> 4 == 4 {
            (ipv4_mapped(ip[12], ip[13], ip[14], ip[15]), ipv4_mapped(ip[16], ip[17], ip[18], ip[19]))
        } else {
            (packet.read_bytes(8)?, packet.read_bytes(24)?)
        };
        let tcp: [u8; 16] = packet.read_bytes(at)?;
        Some(Self {
            source,
            destination,
            source_port: u16::from_be_bytes([tcp[0], tcp[1]]),
            destination_port: u16::from_be_bytes([tcp[2], tcp[3]]),
            sequence: u32::from_be_bytes([tcp[4], tcp[5], tcp[6], tcp[7]]),
            acknowledgement: u32::from_be_bytes([tcp[8], tcp[9], tcp[10], tcp[11]]),
            flags: tcp[13],
        })
    }
}

/// A segment's header, and the position of its payload in the packet.
#[derive(Clone, Copy)]
pub struct TcpSegment {
    pub sequence: u32,
    pub acknowledgement: u32,
    pub source_port: u16,
    pub destination_port: u16,
    /// Bits of `tracer_common::tcp_flags`.
    pub flags: u32,
    /// Offset of the payload from the start of the packet.
    pub offset: u32,
    /// Length of the payload.
    pub length: u32,
}

impl TcpSegment {
    /// Returns `None` if the packet is not TCP over IP. IPv6 extension headers are not supported, because TCP between
    /// pods has none.
    #[inline(always)]
    pub fn parse(ctx: &SkBuffContext) -> Option<Self> {
        Self::parse_linear(ctx).or_else(|| {
            let header = tcp_header_offset(&ctx.read_bytes(0)?)?;
            Self::new(ctx, header, ctx.load(header as usize).ok()?)
        })
    }

    /// A program can read the first, contiguous piece of a packet's memory (its linear part) without a helper call. The
    /// headers of almost all packets are in this part.
    #[inline(always)]
    pub fn parse_linear(ctx: &SkBuffContext) -> Option<Self> {
        const V4: usize = 20;
        const V6: usize = IP6_HEADER as usize;
        // SAFETY: the kernel provides `data` and `data_end` in the context. The verifier rewrites both reads into loads
        // of the pointers to the start and the end of the packet's linear part.
        let (begin, end) = unsafe { ((*ctx.raw()).data as usize, (*ctx.raw()).data_end as usize) };
        if begin + V4 + size_of::<TcpWords>() <= end {
            // SAFETY: the verifier allows only reads that the checks against `end` cover.
            let byte = |at: usize| unsafe { *((begin + at) as *const u8) };
            // SAFETY: as above. Both IP headers are a multiple of four bytes long.
            let words =
                |at: usize| [0, 4, 8, 12].map(|word| unsafe { ((begin + at + word) as *const u32).read_volatile() });
            if byte(0) == 0x45 {
                return (byte(9) == TCP).then(|| Self::new(ctx, V4 as u32, words(V4)))?;
            }
            if byte(0) >> 4 == 6 && byte(6) == TCP && begin + V6 + size_of::<TcpWords>() <= end {
                return Self::new(ctx, IP6_HEADER, words(V6));
            }
        }
        None
    }

    #[inline(always)]
    fn new(ctx: &SkBuffContext, header: u32, words: TcpWords) -> Option<Self> {
        let [ports, sequence, acknowledgement, control] = words.map(u32::from_be);
        let offset = header + (control >> 28) * 4;
        Some(Self {
            sequence,
            acknowledgement,
            source_port: (ports >> 16) as u16,
            destination_port: ports as u16,
            flags: control >> 16 & 0xff,
            offset,
            length: ctx.len().checked_sub(offset)?,
        })
    }

    /// Returns the source port in the upper half, and the destination port in the lower one.
    #[inline(always)]
    pub fn ports(self) -> u32 {
        u32::from(self.source_port) << 16 | u32::from(self.destination_port)
    }

    #[inline(always)]
    pub fn payload(self) -> PayloadSpan {
        PayloadSpan { sequence: self.sequence, offset: self.offset, length: self.length }
    }
}

/// Payload in a packet: its sequence number, its offset from the start of the packet, and its length.
#[derive(Clone, Copy)]
pub struct PayloadSpan {
    pub sequence: u32,
    pub offset: u32,
    pub length: u32,
}

impl PayloadSpan {
    /// Copies the payload, up to N bytes. Returns the number of bytes, or `None` if the helper failed.
    ///
    /// # Safety
    /// `to` must have room for N bytes, and be aligned to four bytes.
    #[inline(always)]
    pub unsafe fn copy<const N: usize>(self, ctx: &SkBuffContext, to: *mut c_void) -> Option<u32> {
        let length = if self.length > N as u32 { N as u32 } else { self.length };
        // The verifier accepts the helper call only if a check proves that the length is from 1 to N. LLVM would remove
        // this check, because it knows the range already. So a volatile read hides the value from LLVM.
        //
        // Before Linux 6.8, the verifier learns nothing from a comparison with 0. So the code checks only that
        // `length - 1` is below N. This excludes 0 too, because `0 - 1` wraps around to a huge number.
        //
        // The value passes through `to`. On the stack, the verifier would trace it back to its origins, and check the
        // program again for each of their ranges.
        let place = to.cast::<u32>();
        // SAFETY: the caller's promise.
        let last = unsafe {
            place.write_volatile(length.wrapping_sub(1));
            place.read_volatile()
        };
        if last >= N as u32 {
            return None;
        }
        // LLVM may copy the value before the check, and Linux 6.1 does not apply the check to the copy. A mask on a new
        // read needs no check.
        // SAFETY: as above.
        let length = 1 + if N.is_power_of_two() { (unsafe { place.read_volatile() }) & (N as u32 - 1) } else { last };
        // SAFETY: the caller's promise; the verifier checks the bound too.
        let status = unsafe { bpf_skb_load_bytes(ctx.as_ptr(), self.offset, to, length) };
        (status == 0).then_some(length)
    }
}

/// Returns whether the payload begins with the client's `PRI * HTTP/2.0`, or with a server's SETTINGS: a short frame of
/// type 4 on stream 0.
#[inline(always)]
pub fn starts_http2([first, second]: [u64; 2]) -> bool {
    first as u32 == u32::from_le_bytes(*b"PRI ") || first & !0xff_0000 == 4 << 24 && second as u8 == 0
}

/// Reads up to 16 bytes, and fills the rest with zeros. LLVM would move an array of bytes one byte at a time.
#[inline(always)]
pub fn read_words(ctx: &SkBuffContext, at: u32, length: u32) -> Option<[u64; 2]> {
    let mut words = MaybeUninit::<[u64; 2]>::uninit();
    // SAFETY: the words are cleared first, and the verifier checks that `length` bytes fit.
    unsafe {
        ring::clear_words(words.as_mut_ptr(), 0);
        let status = bpf_skb_load_bytes(ctx.as_ptr(), at, words.as_mut_ptr().cast(), length);
        (status == 0).then(|| words.assume_init())
    }
}

/// Returns the offset of the TCP header, or `None` if the packet is not TCP over IP.
#[inline(always)]
fn tcp_header_offset(ip: &[u8; 20]) -> Option<u32> {
    let (header, protocol) = match ip[0] >> 4 {
        4 => (u32::from(ip[0] & 0xf) * 4, ip[9]),
        6 => (IP6_HEADER, ip[6]),
        _ => return None,
    };
    (protocol == TCP).then_some(header)
}

/// Returns `::ffff:a.b.c.d`.
#[inline(always)]
fn ipv4_mapped(a: u8, b: u8, c: u8, d: u8) -> [u8; 16] {
    [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff, a, b, c, d]
}

/// A `first bytes` event as it is stored in the ring, with room for N bytes of payload.
#[repr(C)]
pub struct FirstBytesRecord<const N: usize> {
    pub event: Event<FirstBytesBody>,
    pub bytes: [u8; N],
}

/// Returns the TCP state of the packet's socket, or 0 if the packet has no socket.
#[inline(always)]
pub fn socket_state(ctx: &SkBuffContext) -> i32 {
    let sk = packet_socket(ctx);
    // SAFETY: the socket is not NULL, and the verifier rewrites this into a checked load.
    if sk.is_null() { 0 } else { unsafe { (*sk).state as i32 } }
}

#[inline(always)]
pub fn packet_socket(ctx: &SkBuffContext) -> *mut bpf_sock {
    // SAFETY: the verifier rewrites this into a checked load of the context.
    unsafe { (*ctx.raw()).__bindgen_anon_2.sk }
}

/// Returns whether these four bytes begin a request.
#[inline(always)]
pub fn is_method(start: u32) -> bool {
    const fn word(bytes: [u8; 4]) -> u32 {
        u32::from_ne_bytes(bytes)
    }
    start == word(*b"GET ")
        || start == word(*b"POST")
        || start == word(*b"PUT ")
        || start == word(*b"DELE")
        || start == word(*b"HEAD")
        || start == word(*b"OPTI")
        || start == word(*b"PATC")
        || start == word(*b"CONN")
}

/// Converts between aya's context and the kernel's pointer, which helpers and global functions take.
pub trait RawPacket {
    fn from_raw(packet: *mut __sk_buff) -> Self;
    fn raw(&self) -> *mut __sk_buff;
}

impl RawPacket for SkBuffContext {
    #[inline(always)]
    fn from_raw(packet: *mut __sk_buff) -> Self {
        // SAFETY: the verifier accepts only the program's context for an argument of this type, and that is never null.
        Self::new(unsafe { NonNull::new_unchecked(packet) })
    }

    #[inline(always)]
    fn raw(&self) -> *mut __sk_buff {
        self.as_ptr().cast()
    }
}
