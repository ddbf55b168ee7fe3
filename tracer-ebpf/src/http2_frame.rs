//! The header of an HTTP/2 frame.

pub const FRAME_HEADER: u32 = 9;

#[derive(Clone, Copy)]
pub struct Frame {
    pub length: u32,
    pub kind: u8,
    pub flags: u8,
    pub stream: u32,
}

impl Frame {
    /// Splits a frame header, which is given as its first eight bytes and its last one.
    #[inline(always)]
    pub fn parse(word: u64, last: u8) -> Self {
        let stream = (word as u32) << 8 | u32::from(last);
        Self { length: (word >> 40) as u32, kind: (word >> 32) as u8, flags: (word >> 24) as u8, stream }
    }
}
