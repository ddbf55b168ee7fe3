//! Finds DNS messages in a packet, and reads their header, their question and the types of an answer's records.

use core::ffi::c_void;
use core::mem::MaybeUninit;

use aya_ebpf::EbpfContext;
use aya_ebpf::helpers::generated::bpf_skb_load_bytes;
use aya_ebpf::programs::SkBuffContext;
use tracer_common::dns::NAME_BYTES;

use crate::packet::RawPacket;

const TCP: u8 = 6;
const UDP: u8 = 17;
const IP4_HEADER: usize = 20;
const IP6_HEADER: usize = 40;
const UDP_HEADER: u32 = 8;
const DNS_HEADER: u32 = 12;

/// A name is hashed in pieces of this size, because the stack has no room for a whole name. The first label fits.
const PIECE: usize = 64;
/// The constants of the hash FNV-1a.
const HASH_START: u64 = 0xcbf2_9ce4_8422_2325;
const HASH_PRIME: u64 = 0x100_0000_01b3;

/// The type and class of the questions for A and for AAAA.
const QUESTION_A: [u8; 4] = [0, TYPE_A, 0, 1];
const QUESTION_AAAA: [u8; 4] = [0, TYPE_AAAA, 0, 1];

const TYPE_A: u8 = 1;
const TYPE_CNAME: u8 = 5;
const TYPE_AAAA: u8 = 28;
/// A length of a label from this value on begins a compression pointer.
const POINTER: u8 = 0xc0;
/// The number of labels and records of an answer that are searched for an address.
const MAX_RECORD_STEPS: usize = 32;

/// The transport header of a UDP datagram or a TCP segment.
#[derive(Clone, Copy)]
pub struct Transport {
    pub source_port: u16,
    pub destination_port: u16,
    pub is_tcp: bool,
    pub is_ipv6: bool,
    /// The offset of this header in the packet.
    header: u32,
}

/// The header and the question of a message.
#[derive(Clone, Copy)]
pub struct Message {
    pub id: u16,
    pub is_answer: bool,
    pub is_truncated: bool,
    pub records: u16,
    pub code: u8,
    /// 0 for A, and 1 for AAAA.
    pub family: u32,
    pub name_hash: u64,
    pub label_hash: u64,
    name_offset: u32,
    name_length: u32,
}

impl Transport {
    /// Reads the headers without a helper call if they are in the packet's linear part, because this runs for every
    /// packet of a pod.
    #[inline(always)]
    pub fn parse(ctx: &SkBuffContext) -> Option<Self> {
        // SAFETY: the verifier rewrites both reads into loads of the bounds of the packet's linear part.
        let (begin, end) = unsafe { ((*ctx.raw()).data as usize, (*ctx.raw()).data_end as usize) };
        if begin + IP4_HEADER + 4 <= end {
            // SAFETY: the verifier allows only reads that the checks against `end` cover.
            let byte = |at: usize| unsafe { *((begin + at) as *const u8) };
            // SAFETY: as above. Both IP headers are a multiple of four bytes long.
            let word = |at: usize| unsafe { ((begin + at) as *const u32).read_volatile() };
            if byte(0) == 0x45 {
                return Self::new(byte(9), false, IP4_HEADER as u32, word(IP4_HEADER));
            }
            if byte(0) >> 4 == 6 && begin + IP6_HEADER + 4 <= end {
                return Self::new(byte(6), true, IP6_HEADER as u32, word(IP6_HEADER));
            }
        }
        let ip: [u8; 10] = ctx.load(0).ok()?;
        let is_ipv6 = ip[0] >> 4 == 6;
        let (protocol, header) = if is_ipv6 { (ip[6], IP6_HEADER as u32) } else { (ip[9], u32::from(ip[0] & 0xf) * 4) };
        Self::new(protocol, is_ipv6, header, ctx.load(header as usize).ok()?)
    }

    #[inline(always)]
    fn new(protocol: u8, is_ipv6: bool, header: u32, ports: u32) -> Option<Self> {
        let ports = u32::from_be(ports);
        let (source_port, destination_port, is_tcp) = ((ports >> 16) as u16, ports as u16, protocol == TCP);
        (is_tcp || protocol == UDP).then_some(Self { source_port, destination_port, is_tcp, is_ipv6, header })
    }

    /// Lets the verifier check what follows once, instead of once for each kind of packet.
    #[inline(always)]
    pub fn hide_kind(self) -> Self {
        let hide_flag = |flag: bool| hide(flag.into()) & 1 != 0;
        Self { is_tcp: hide_flag(self.is_tcp), is_ipv6: hide_flag(self.is_ipv6), header: hide(self.header), ..self }
    }

    /// Returns the source and the destination address, each as two words in memory order.
    #[inline(always)]
    pub fn addresses(self, ctx: &SkBuffContext) -> Option<[[u64; 2]; 2]> {
        if self.is_ipv6 {
            return ctx.load(8).ok();
        }
        let addresses: [u32; 2] = ctx.load(12).ok()?;
        Some(addresses.map(|address| [0, u64::from(address) << 32 | 0xffff_0000]))
    }

    #[inline(always)]
    pub fn payload_offset(self, ctx: &SkBuffContext) -> Option<u32> {
        let length =
            if self.is_tcp { u32::from(ctx.load::<u8>(self.header as usize + 12).ok()? >> 4) * 4 } else { UDP_HEADER };
        Some(self.header + length)
    }
}

impl Message {
    /// Returns the offset of the message that a TCP segment has at `at`, and the offset behind this message.
    ///
    /// Some programs send the two bytes of a message's length in a segment of their own. The next segment then begins
    /// with the message.
    #[inline(always)]
    pub fn find_in_stream(ctx: &SkBuffContext, at: u32, is_answer: bool) -> Option<(u32, u32)> {
        let start: [u8; 8] = ctx.load(at as usize).ok()?;
        let has_length = (start[4] >> 7 == 1) == is_answer && start[6] == 0 && start[7] == 1;
        Some(if has_length {
            (at + 2, at + 2 + u32::from(u16::from_be_bytes([start[0], start[1]])))
        } else {
            (at, ctx.len())
        })
    }

    /// Returns `None` unless the message is an ordinary query or its answer, with one whole question for A or AAAA.
    #[inline(always)]
    pub fn parse(ctx: &SkBuffContext, at: u32) -> Option<Self> {
        let header: [u8; 8] = ctx.load(at as usize).ok()?;
        let opcode = header[2] & 0x78;
        if opcode != 0 || header[4] != 0 || header[5] != 1 {
            return None;
        }
        let name_offset = at + DNS_HEADER;
        let (name_hash, label_hash, name_length) = hash_name::<true>(ctx, name_offset)?;
        let family = match ctx.load((name_offset + name_length) as usize).ok()? {
            QUESTION_A => 0,
            QUESTION_AAAA => 1,
            _ => return None,
        };
        Some(Self {
            id: u16::from_be_bytes([header[0], header[1]]),
            is_answer: header[2] & 0x80 != 0,
            is_truncated: header[2] & 2 != 0,
            records: u16::from_be_bytes([header[6], header[7]]),
            code: header[3] & 0xf,
            family: hide(family) & 1,
            name_hash,
            label_hash,
            name_offset,
            name_length,
        })
    }

    /// Returns the hash of the first label of the last CNAME's target, if the answer surely has no address.
    #[inline(always)]
    pub fn find_bare_alias(&self, ctx: &SkBuffContext) -> Option<u64> {
        let mut at = self.find_last_target(ctx)?;
        let [first, second]: [u8; 2] = ctx.load(at as usize).ok()?;
        if first >= POINTER {
            at = self.name_offset - DNS_HEADER + u32::from(u16::from_be_bytes([first & !POINTER, second]));
        }
        hash_name::<false>(ctx, hide(at)).map(|(_, label, _)| label)
    }

    /// Returns `None` at the first address, and if the records go on beyond the packet or the limit.
    ///
    /// Masks keep the loop to one path. With branches, the verifier of Linux 6.1 exceeds its limit.
    #[inline(always)]
    fn find_last_target(&self, ctx: &SkBuffContext) -> Option<u32> {
        let (mut at, mut left, mut target) = (hide(self.name_offset + self.name_length + 4), self.records, 0);
        for _ in 0..MAX_RECORD_STEPS {
            if left == 0 {
                return (target != 0).then_some(target);
            }
            let length = u32::from(ctx.load::<u8>(at as usize).ok()?);
            // All bits are set at the end of a name: a zero or a pointer.
            let at_end = hide(((length + 63) >> 6 & !(length >> 7) & 1).wrapping_sub(1));
            at += 1 + (length >> 7);
            // The type, the class, the TTL and the length of the data.
            let head: [u16; 5] = ctx.load(at as usize).ok()?;
            let kind = u32::from(u16::from_be(head[0])) & at_end;
            let at_alias = hide((hide((kind ^ u32::from(TYPE_CNAME)).wrapping_sub(1)) >> 31).wrapping_neg());
            target = (at + 10) & at_alias | target & !at_alias;
            at += (10 + u32::from(u16::from_be(head[4]))) & at_end | length & !at_end;
            left = left.wrapping_add(at_end as u16);
            if kind == u32::from(TYPE_A) || kind == u32::from(TYPE_AAAA) {
                return None;
            }
        }
        None
    }

    /// Copies the question's name, and nothing behind it.
    ///
    /// # Safety
    /// `to` must be aligned to four bytes.
    #[inline(always)]
    pub unsafe fn copy_name<const N: usize>(&self, ctx: &SkBuffContext, to: *mut [u8; N]) -> bool {
        // SAFETY: the caller's promise.
        unsafe { load_up_to(ctx, self.name_offset, self.name_length, to) }
    }

    #[inline(always)]
    pub fn has_longer_name_than(&self, bytes: usize) -> bool {
        self.name_length as usize > bytes
    }
}

/// Hides a value from LLVM, which would turn a mask into a branch, and from the verifier, which would check the rest
/// of the program once for each of its ranges. The verifier forgets what is stored in the upper half of a word.
#[inline(always)]
pub fn hide(value: u32) -> u32 {
    let mut word = MaybeUninit::<u64>::uninit();
    // SAFETY: both halves of a local variable. Writing the whole keeps LLVM from splitting it.
    unsafe {
        word.as_mut_ptr().write_volatile(0);
        let half = word.as_mut_ptr().cast::<u32>().add(1);
        half.write_volatile(value);
        half.read_volatile()
    }
}

/// Returns the hashes of a name and of its first label, and the name's length with the final zero. Without
/// `IS_WHOLE`, it reads only the first label.
///
/// The name ends at its first zero byte. This function follows no compression pointer, because the first name of a
/// message has nothing to point at.
#[inline(always)]
fn hash_name<const IS_WHOLE: bool>(ctx: &SkBuffContext, at: u32) -> Option<(u64, u64, u32)> {
    let add = |hash: u64, byte: u8| (hash ^ u64::from(byte | 0x20)).wrapping_mul(HASH_PRIME);
    // LLVM must not call `memset`. In a program with any call, Linux 6.1 tracks all numbers exactly, and exceeds its limit.
    let mut words = MaybeUninit::<[u64; PIECE / 8]>::uninit();
    for word in 0..PIECE / 8 {
        // SAFETY: a word of `words`.
        unsafe { words.as_mut_ptr().cast::<u64>().add(word).write_volatile(0) };
    }
    let piece = words.as_mut_ptr().cast::<[u8; PIECE]>();
    // SAFETY: a byte of `words`. The read is volatile so that LLVM keeps the loops, which need less stack.
    let byte = |index: usize| unsafe { piece.cast::<u8>().add(index & (PIECE - 1)).read_volatile() };
    // SAFETY: `words` is aligned.
    let load = |at: u32| ctx.len() > at && unsafe { load_up_to(ctx, at, ctx.len() - at, piece) };
    if !load(at) || byte(0) == 0 {
        return None;
    }
    let mut label_hash = HASH_START;
    for index in 1..PIECE {
        label_hash = add(label_hash, byte(index));
        if index >= usize::from(byte(0)) {
            break;
        }
    }
    if !IS_WHOLE {
        return Some((0, label_hash, 0));
    }
    let mut hash = HASH_START;
    for index in 0..NAME_BYTES - 1 {
        if index % PIECE == 0 && index != 0 && !load(at + index as u32) {
            return None;
        }
        match byte(index) {
            0 => {
                // The verifier forgets a value that is stored at an odd address. Otherwise, it would check the rest of
                // the program once for each length.
                // SAFETY: a byte of `words`.
                unsafe { piece.cast::<u8>().add(1).write_volatile(index as u8) };
                return Some((hash, label_hash, u32::from(byte(1)) + 1));
            }
            other => hash = add(hash, other),
        }
    }
    None
}

/// Copies `length` bytes of the packet, but at most N, which must be a power of two. `length` must not be 0.
///
/// # Safety
/// `to` must be aligned to four bytes.
#[inline(always)]
unsafe fn load_up_to<const N: usize>(ctx: &SkBuffContext, at: u32, length: u32, to: *mut [u8; N]) -> bool {
    // As in `TcpSegment::copy`, the length passes through `to`, and a mask gives the verifier its range.
    let place = to.cast::<u32>();
    // SAFETY: the caller's promise; the verifier checks the bound too.
    unsafe {
        place.write_volatile(length.min(N as u32).wrapping_sub(1));
        let length = 1 + (place.read_volatile() & (N as u32 - 1));
        bpf_skb_load_bytes(ctx.as_ptr(), at, to.cast::<c_void>(), length) == 0
    }
}
