//! Writes tapes: directly, or on a separate thread while the daemon runs.

use super::line::TapeLine;
use super::{TapeHeader, TapeInput};
use serde::Serialize;
use std::fs::{File, OpenOptions, Permissions};
use std::io::{self, BufWriter, Write};
use std::mem;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TrySendError, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use tracer_system::clock;
use tracer_system::private_file;
use tracing::warn;
use zstd::Encoder;

/// The compression level. Higher levels save a fifth of the bytes for three times the work.
const LEVEL: i32 = 1;

/// The number of batches that may wait for the disk.
const BATCHES: usize = 64;
/// The limit for the inputs that the recorder holds back while the queue of batches is full. At this limit, the
/// recording stops.
const WAITING: usize = 65_536;
/// The minimum interval between flushes. A daemon that is killed loses about this much of its tape.
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);

/// A writer that compresses the lines of a tape in blocks of up to 128 KiB. Only complete blocks can be read back, and
/// `flush` completes the current block. A program that may be killed therefore has to call `flush` from time to time.
pub struct TapeWriter<W: Write> {
    to: Encoder<'static, W>,
    inputs: u64,
    line: Vec<u8>,
}

/// The recorder of the engine's inputs (`--tape`).
///
/// A separate thread writes the inputs, so the engine never waits for the disk. If the disk is too slow, the recorder
/// logs a warning and stops for good. It does not skip inputs, because a tape with a gap would be useless.
#[derive(Debug)]
pub struct TapeRecorder {
    batch: Vec<TapeInput>,
    /// `None` once the tape has ended.
    sender: Option<SyncSender<Vec<TapeInput>>>,
    /// Whether the tape has all inputs. Only a complete tape gets the last line that marks its end. A tape is
    /// incomplete after a panic of the engine, for example.
    is_complete: Arc<AtomicBool>,
    path: PathBuf,
}

/// The empty file of a tape. The daemon creates it before it attaches the probes, so that a wrong path is reported
/// early. The header is written later, because it contains the time at which the probes were attached.
#[derive(Debug)]
pub struct TapeFile {
    file: File,
    path: PathBuf,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot write the tape {}: {error}; try a file in a writable folder (--tape FILE)", path.display())]
pub struct CreateTapeError {
    path: PathBuf,
    error: io::Error,
}

impl<W: Write> TapeWriter<W> {
    /// Starts a tape, and flushes its header.
    pub fn new(to: W, header: &TapeHeader) -> io::Result<Self> {
        let mut encoder = Encoder::new(to, LEVEL)?;
        // With a checksum, a reader notices damaged data.
        encoder.include_checksum(true)?;
        let mut tape = Self { to: encoder, inputs: 0, line: Vec::new() };
        tape.write_line(&header.to_line())?;
        tape.flush()?;
        Ok(tape)
    }

    pub fn write(&mut self, input: &TapeInput) -> io::Result<()> {
        self.write_line(&TapeLine::from(input))?;
        self.inputs += 1;
        Ok(())
    }

    pub fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }

    /// Writes the end mark. Without this mark, readers report that the tape is cut off.
    pub fn finish(mut self) -> io::Result<W> {
        self.write_line(&TapeLine::End { inputs: self.inputs })?;
        let mut to = self.to.finish()?;
        to.flush()?;
        Ok(to)
    }

    fn write_line(&mut self, line: &impl Serialize) -> io::Result<()> {
        self.line.clear();
        serde_json::to_writer(&mut self.line, line)?;
        self.line.push(b'\n');
        self.to.write_all(&self.line)
    }
}

impl TapeFile {
    /// Creates or truncates the file, with access only for its owner.
    pub fn create(path: &Path) -> Result<Self, CreateTapeError> {
        let failed = |error| CreateTapeError { path: path.to_owned(), error };
        let options = &mut OpenOptions::new();
        let file = private_file::open(path, private_file::MODE, options.create(true).write(true).truncate(true))
            .map_err(failed)?;
        if file.metadata().is_ok_and(|meta| meta.is_file()) {
            // If the file already existed, its old mode may give other users access.
            file.set_permissions(Permissions::from_mode(private_file::MODE)).map_err(failed)?;
        }
        Ok(Self { file, path: path.to_owned() })
    }
}

impl TapeRecorder {
    /// Writes the header and starts the thread. The thread ends when the recorder is finished or dropped.
    pub fn start(file: TapeFile, header: &TapeHeader) -> Result<(Self, JoinHandle<()>), CreateTapeError> {
        let TapeFile { file, path } = file;
        let failed = |error| CreateTapeError { path: path.clone(), error };
        let writer = TapeWriter::new(BufWriter::new(file), header).map_err(failed)?;
        let (sender, receiver) = sync_channel(BATCHES);
        let is_complete = Arc::new(AtomicBool::new(false));
        let (target, complete) = (path.clone(), Arc::clone(&is_complete));
        let thread = thread::Builder::new().name("tape".to_owned()).spawn(move || {
            if let Err(error) = write_batches(writer, &receiver, &complete) {
                warn!("cannot write the tape {}: {error}; it ends here, and tracing continues", target.display());
            }
        });
        let tape = Self { batch: Vec::new(), sender: Some(sender), is_complete, path: path.clone() };
        Ok((tape, thread.map_err(failed)?))
    }

    pub fn record(&mut self, input: TapeInput) {
        if self.sender.is_some() {
            self.batch.push(input);
        }
    }

    /// Sends the batch to the thread. If the thread is behind, the batch waits for the next flush.
    pub fn flush(&mut self) {
        let Some(sender) = self.sender.as_ref().filter(|_| !self.batch.is_empty()) else { return };
        let size = self.batch.len();
        match sender.try_send(mem::take(&mut self.batch)) {
            // The next batch will have about the same size.
            Ok(()) => self.batch.reserve(size),
            Err(TrySendError::Full(batch)) if batch.len() < WAITING => self.batch = batch,
            Err(TrySendError::Full(_)) => {
                warn!("cannot write the tape {} fast enough; it ends here, and tracing continues", self.path.display());
                self.sender = None;
            }
            Err(TrySendError::Disconnected(_)) => self.sender = None,
        }
    }

    /// Sends the last batch to the thread, and waits if its queue is full.
    pub fn finish(mut self) {
        if let Some(sender) = self.sender.take() {
            // If the thread has ended, it has logged the reason.
            let _ = sender.send(mem::take(&mut self.batch));
            self.is_complete.store(true, Ordering::Release);
        }
    }
}

impl Drop for TapeRecorder {
    /// Sends the remaining inputs to the thread if `finish` was not called. This happens when the engine panics. The
    /// tape needs these inputs, because the last of them shows what caused the panic.
    fn drop(&mut self) {
        if let Some(sender) = self.sender.take() {
            let _ = sender.send(mem::take(&mut self.batch));
        }
    }
}

fn write_batches(
    mut writer: TapeWriter<impl Write>,
    batches: &Receiver<Vec<TapeInput>>,
    is_complete: &AtomicBool,
) -> io::Result<()> {
    let mut flushed = clock::ktime();
    loop {
        match batches.recv_timeout(FLUSH_INTERVAL) {
            Ok(batch) => batch.iter().try_for_each(|input| writer.write(input))?,
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => break,
        }
        let now = clock::ktime();
        if now.since(flushed) >= FLUSH_INTERVAL {
            writer.flush()?;
            flushed = now;
        }
    }
    // Only a complete tape gets the end mark. If it is missing, a reader knows that inputs are missing too.
    if is_complete.load(Ordering::Acquire) { writer.finish().map(drop) } else { writer.flush() }
}
