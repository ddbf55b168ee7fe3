//! A daemon that starts on the folded journal and the state file that a killed daemon of a release left behind.

use crate::checkout_file;
use crate::releases::later_release_folders;
use crate::transcript::{assert_unbroken, describe_output, find_broken};
use std::fs;
use std::process::Command;
use tracer_harness::processes::{Daemon, DaemonBuilder, FactsSource, poll};

#[test]
fn counts_the_folded_flows_and_reports_the_outage_in_the_state_file() {
    for release in later_release_folders() {
        let folder = tempfile::tempdir().unwrap();
        for suffix in ["", ".failures", ".state"] {
            let copy = folder.path().join(format!("{}{suffix}", Daemon::JOURNAL));
            fs::copy(release.join(format!("journal.jsonl{suffix}")), copy).unwrap();
        }
        let facts = checkout_file("testing/data/released/cluster.yaml");
        let daemon = DaemonBuilder::new(tracer_tests::mesh_tracer(), FactsSource::File(&facts))
            .folder(folder.path())
            .start()
            .unwrap();
        let released = fs::read_to_string(release.join("journal.jsonl")).unwrap();
        let notice = poll(|| {
            let journal = daemon.journal().unwrap();
            let added = journal.strip_prefix(&released).expect("the journal keeps its records");
            added.contains(r#""cause":"killed""#).then_some(())
        });
        assert!(notice.is_some(), "the journal got no notice of the kill: {}", daemon.log());
        assert_unbroken(&find_broken(&release.join("restart.txt"), |args| {
            let mut client = Command::new(tracer_tests::mesh_tracer());
            describe_output(&client.args(args.split(' ')).env_clear().current_dir(&folder).output().unwrap())
        }));
    }
}
