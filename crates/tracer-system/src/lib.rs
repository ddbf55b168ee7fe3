//! Access to the operating system: clocks, the identity of files, and files that only their owner can read. On Linux,
//! also the allocator and the resources that this process uses.

pub mod clock;
pub mod file_id;
pub mod private_file;
#[cfg(target_os = "linux")]
pub mod memory;
#[cfg(target_os = "linux")]
pub mod memory_limit;
#[cfg(target_os = "linux")]
pub mod process;
