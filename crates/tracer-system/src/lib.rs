//! Access to the operating system: clocks, the allocator, the resources that this process uses, and files that only
//! their owner can read.

pub mod clock;
pub mod memory;
pub mod private_file;
pub mod process;
