//! The journal on a real file system, also when the disk is full or the folder is missing.

use crate::sample::{epoch, origin, rejected};
use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use tracer_api::{JsonLine, Line};
use tracer_daemon::config::JournalTarget;
use tracer_daemon::sink::journal::Journal;
use tracer_recording::journal::predecessor;
use tracer_recording::output::OutputRecord;

fn open(path: &Path, size: u64) -> Journal {
    Journal::open(JournalTarget::File(path.to_owned()), size).unwrap()
}

fn line(number: usize) -> JsonLine {
    format!("{{\"line\":{number:010}}}\n").into()
}

#[test]
fn keeps_its_size_limit_with_one_rotated_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("flows.jsonl");
    let mut journal = open(&path, 2000);
    for number in 0..1000 {
        assert_eq!(journal.write(&[line(number)]), Ok(()));
    }
    let (old, new) = (fs::read_to_string(predecessor(&path)).unwrap(), fs::read_to_string(&path).unwrap());
    assert!(old.len() + new.len() <= 2000, "{} + {}", old.len(), new.len());
    let kept: String = (1000 - (old + &new).lines().count()..1000).map(|number| line(number).to_string()).collect();
    assert_eq!(fs::read_to_string(predecessor(&path)).unwrap() + &fs::read_to_string(&path).unwrap(), kept);
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
    assert_eq!(journal.counts().written.load(Relaxed), 1000);
}

#[test]
fn continues_after_its_file_was_removed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("flows.jsonl");
    let mut journal = open(&path, 2000);
    assert_eq!(journal.write(&[line(0)]), Ok(()));
    fs::remove_file(&path).unwrap();
    for number in 1..1000 {
        assert_eq!(journal.write(&[line(number)]), Ok(()));
    }
    assert!(fs::read_to_string(&path).unwrap().ends_with(&*line(999)));
    assert_eq!(journal.counts().lost.load(Relaxed), 0);
}

#[test]
fn counts_the_records_lost_on_a_full_disk() {
    let mut journal = open(Path::new("/dev/full"), 1 << 20);
    assert_eq!(journal.write(&[line(1), line(2)]), Ok(()));
    assert_eq!(journal.write(&[line(3)]), Ok(()));
    assert_eq!((journal.counts().written.load(Relaxed), journal.counts().lost.load(Relaxed)), (0, 3));
}

/// The journal shows which workloads call each other, so only its owner may read it. A user with write access to the
/// folder could replace the journal with a symbolic link. The daemon must not write to the target of this link.
#[test]
fn is_private_and_follows_no_symbolic_link() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("flows.jsonl");
    let mut journal = open(&path, 100);
    for number in 0..10 {
        journal.write(&[line(number)]).unwrap();
    }
    for path in [&path, &predecessor(&path)] {
        assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o777, 0o600);
    }
    let (link, target) = (dir.path().join("link"), dir.path().join("target"));
    symlink(&target, &link).unwrap();
    let error = Journal::open(JournalTarget::File(link), 100).unwrap_err();
    assert!(error.to_string().contains("symbolic link"), "{error}");
    assert!(!target.exists());
}

#[test]
fn continues_with_complete_lines_after_a_full_disk() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("flows.jsonl");
    let mut journal = open(&path, 100);
    journal.write(&[line(1)]).unwrap();
    // The journal must rotate before it writes line 3. To simulate a full disk, make the rotation fail: create a folder
    // with the name of the rotated file.
    fs::create_dir(predecessor(&path)).unwrap();
    journal.write(&(2..10).map(line).collect::<Vec<_>>()).unwrap();
    assert_eq!(journal.counts().lost.load(Relaxed), 7);
    fs::remove_dir(predecessor(&path)).unwrap();
    journal.write(&[line(10)]).unwrap();
    assert_eq!(fs::read_to_string(&path).unwrap(), line(10).to_string());
    assert_eq!(fs::read_to_string(predecessor(&path)).unwrap(), format!("{}{}", line(1), line(2)));
    assert_eq!((journal.counts().written.load(Relaxed), journal.counts().lost.load(Relaxed)), (3, 7));
}

#[test]
fn names_a_missing_folder() {
    let error = Journal::open(JournalTarget::File("/nowhere/flows.jsonl".into()), 1 << 20).unwrap_err().to_string();
    assert!(error.contains("/nowhere/flows.jsonl") && error.contains("--journal FILE"), "{error}");
}

#[test]
fn a_journal_that_cannot_be_opened_counts_its_loss_until_it_can() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("later/flows.jsonl");
    let mut journal = Journal::open_or_retry_later(&JournalTarget::File(path.clone()), 1 << 20);
    let counts = journal.counts();
    assert!(counts.error().unwrap().contains("later/flows.jsonl"));
    assert_eq!(journal.files().journal_since(), None);
    journal.write(&[line(1), line(2)]).unwrap();
    fs::create_dir(dir.path().join("later")).unwrap();
    journal.write(&[line(3)]).unwrap();
    assert_eq!(fs::read_to_string(&path).unwrap(), line(3).to_string());
    assert_eq!((counts.written.load(Relaxed), counts.lost.load(Relaxed), counts.error()), (1, 2, None));
}

#[test]
fn writes_everything_that_was_queued() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("flows.jsonl");
    let (mut queue, thread) = open(&path, 1 << 20).start(|| ()).unwrap();
    for _ in 0..100 {
        queue.push(&OutputRecord::from_flow(Box::new(rejected()), None, &origin(), epoch()));
    }
    drop(queue);
    thread.join().unwrap();
    let text = fs::read_to_string(&path).unwrap();
    assert_eq!(text.lines().count(), 100);
    assert!(text.lines().all(|line| matches!(tracer_api::read_line(line), Ok(Line::Record(_)))));
}

#[test]
fn a_stuck_disk_loses_records_without_blocking_the_caller() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("fifo");
    // If no process reads from a pipe, writes to it block after 64 KiB.
    let mode = rustix::fs::Mode::RUSR | rustix::fs::Mode::WUSR;
    rustix::fs::mknodat(rustix::fs::CWD, &path, rustix::fs::FileType::Fifo, mode, 0).unwrap();
    let reader = fs::OpenOptions::new().read(true).write(true).open(&path).unwrap();
    let journal = open(&path, 1 << 20);
    let counts = journal.counts();
    let (mut queue, thread) = journal.start(|| ()).unwrap();
    for _ in 0..10_000 {
        queue.push(&OutputRecord::from_flow(Box::new(rejected()), None, &origin(), epoch()));
    }
    let lost = counts.lost.load(Relaxed);
    assert!(lost > 0, "the queue is bounded");

    // Now read the pipe. It must deliver the queued records, and a notice with the number of lost records.
    let mut lines = BufReader::new(reader).lines().map(|line| tracer_api::read_line(&line.unwrap()).unwrap());
    let (mut records, mut reported) = (0, 0);
    let mut read = |until: u64| {
        while records < until {
            match lines.next() {
                Some(Line::Record(_)) => records += 1,
                Some(Line::Lost(loss)) => reported += loss.records,
                other => unreachable!("the pipe stays open, and no pod sheds: {other:?}"),
            }
        }
        reported
    };
    read(10_000 - lost);
    queue.push(&OutputRecord::from_flow(Box::new(rejected()), None, &origin(), epoch()));
    assert_eq!(read(10_001 - lost), lost);
    drop(queue);
    thread.join().unwrap();
}

#[test]
fn reports_the_records_that_a_full_disk_has_lost() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("flows.jsonl");
    let record = || OutputRecord::from_flow(Box::new(rejected()), None, &origin(), epoch());
    let journal = open(&path, 6 * record().line().len() as u64);
    let counts = journal.counts();
    let (mut queue, thread) = journal.start(|| ()).unwrap();
    // After three records, the journal must rotate. To simulate a full disk, make the rotation fail: create a folder
    // with the name of the rotated file.
    fs::create_dir(predecessor(&path)).unwrap();
    for _ in 0..10 {
        queue.push(&record());
    }
    while counts.written.load(Relaxed) + counts.lost.load(Relaxed) < 10 {
        std::thread::yield_now();
    }
    fs::remove_dir(predecessor(&path)).unwrap();
    queue.push(&record());
    drop(queue);
    thread.join().unwrap();
    let text = fs::read_to_string(&path).unwrap();
    let lines: Vec<Line> = text.lines().map(|line| tracer_api::read_line(line).unwrap()).collect();
    let [Line::Lost(loss), Line::Record(_)] = &lines[..] else { panic!("{text}") };
    assert_eq!((loss.records, counts.written.load(Relaxed), counts.lost.load(Relaxed)), (7, 4, 7));
}

/// After a restart, the daemon reads its backlog from the journal: the records of the last 15 minutes, the oldest
/// first. The daemon skips an incomplete line at the end of the file.
#[test]
fn returns_the_latest_records_to_the_next_daemon() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("flows.jsonl");
    let output = OutputRecord::from_flow(Box::new(rejected()), None, &origin(), epoch());
    let Ok(Line::Record(record)) = tracer_api::read_line(output.line()) else { panic!("{}", output.line()) };
    let mut journal = open(&path, 1 << 20);
    journal.write(&[line(1), output.line().clone(), output.line().clone()]).unwrap();
    fs::write(&path, fs::read_to_string(&path).unwrap() + "{\"version\":\"v1\",\"ti").unwrap();
    let latest_after = |minutes: i64| {
        let now = record.time + jiff::SignedDuration::from_mins(minutes);
        open(&path, 1 << 20).read_latest(now)
    };
    assert_eq!(latest_after(14), vec![(record.time, output.line().clone()); 2]);
    assert_eq!(latest_after(16), []);
    // Another program could write terminal escape sequences into the file. The daemon must remove the control
    // characters when it reads the records.
    let forged = output.line().replace("plaintext-to-strict", "\\u001b[2J");
    fs::write(&path, forged).unwrap();
    let lines = latest_after(1);
    assert!(lines.len() == 1 && !lines[0].1.contains("u001b"), "{lines:?}");
    assert_eq!(open(&dir.path().join("new"), 100).read_latest(record.time), []);
}
