//! What an answer covers (`docs/gaps.md`).
//!
//! Every command collects its doubts in a [`Coverage`]. Only [`Coverage::conclude`] makes an [`AllClear`], and both a
//! reassuring sentence and a guard's exit status 0 need one.

use crate::Code;
use serde::{Deserialize, Serialize};
use std::collections::{HashMap, HashSet};
use std::fmt;
use tracer_istio::gap::GapKind;
use tracer_istio::impact::find_caveat_object;
use tracer_istio::mesh::facts::{Kind, ObjectKey};
use tracer_istio::net::Name;
use tracer_istio::walk::outcome::Caveat;

/// Something that bears on the question, and that was not read, not seen, not simulated or lost.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Gap {
    /// The kind of gap, such as `events-lost`. `docs/gaps.md` lists the codes.
    pub code: Code,
    /// What the answer does not cover.
    pub says: String,
    /// How to close the gap.
    pub remedy: String,
    /// The objects that the gap is about, as far as they are known.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub about: Vec<ObjectName>,
}

/// An object of the manifests or of the cluster.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ObjectName {
    /// As in its manifest.
    pub kind: Name,
    /// Empty for a kind without namespaces.
    pub namespace: Name,
    /// Its name.
    pub name: Name,
}

/// One reason why the answer may be incomplete.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Limitation {
    /// The kind of limitation, such as `events-lost`. The code `window` means that the records cover only a part of the
    /// time range.
    pub code: Code,
    /// The limitation as a sentence.
    pub says: String,
}

/// The gaps of one answer, and its notes. A note is a limit or an assumption that does not bear on the question.
#[derive(Clone, Debug)]
pub struct Coverage {
    /// Each entry with its gap, which a note lacks.
    entries: Vec<(Limitation, Option<Gap>)>,
    /// The position of each text in `entries`.
    positions: HashMap<String, usize>,
    /// The subjects of the caveats in `entries` that other pods would repeat.
    subjects: HashSet<String>,
}

/// The proof that an answer has evidence, no problem and no gap.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AllClear(());

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use]
pub enum Conclusion {
    Clear(AllClear),
    Problems,
    /// No problem was found, but a gap may hide one.
    Incomplete,
}

/// Whether a command that can serve as a guard exits with 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GuardStatus {
    is_passed: bool,
}

impl ObjectName {
    pub fn new(kind: Kind, ObjectKey { namespace, name }: &ObjectKey) -> Self {
        Self { kind: kind.api_name().into(), namespace: namespace.clone(), name: name.clone() }
    }
}

impl Gap {
    /// Creates a gap with the usual remedy of its kind.
    pub fn new(kind: GapKind, says: impl Into<String>) -> Self {
        Self { code: kind.code().into(), says: says.into(), remedy: kind.remedy().to_owned(), about: Vec::new() }
    }

    pub fn of_caveat(caveat: &Caveat) -> Self {
        let object = find_caveat_object(caveat).map(|(kind, key)| ObjectName::new(kind, key));
        Self::new(caveat.kind(), caveat.to_string()).about(object)
    }

    #[must_use]
    pub fn about(mut self, objects: impl IntoIterator<Item = ObjectName>) -> Self {
        self.about.extend(objects);
        self
    }

    #[must_use]
    pub fn with_remedy(self, remedy: impl Into<String>) -> Self {
        Self { remedy: remedy.into(), ..self }
    }
}

impl fmt::Display for Gap {
    /// Writes the line for a text answer. It begins with the code, which `--allow-gaps` takes.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "gap ({}): {}; {}", self.code, self.says, self.remedy)
    }
}

impl Coverage {
    /// Starts the coverage of an answer. `lack` is the gap if the answer rests on nothing: on no call, record or time
    /// that a daemon watched. There is no other constructor, so that every command decides this.
    pub fn new(lack: Option<Gap>) -> Self {
        let mut coverage = Self { entries: Vec::new(), positions: HashMap::new(), subjects: HashSet::new() };
        coverage.extend(lack);
        coverage
    }

    pub fn add(&mut self, gap: Gap) {
        self.add_if(true, gap);
    }

    /// Adds a gap if it bears on the question, and otherwise a note.
    pub fn add_if(&mut self, bears: bool, gap: Gap) {
        let position = *self.positions.entry(gap.says.clone()).or_insert(self.entries.len());
        let entry = (Limitation { code: gap.code.clone(), says: gap.says.clone() }, bears.then_some(gap));
        match self.entries.get_mut(position) {
            None => self.entries.push(entry),
            Some(note @ (_, None)) if bears => *note = entry,
            Some(_) => {}
        }
    }

    pub fn add_note(&mut self, kind: GapKind, says: impl Into<String>) {
        self.add_if(false, Gap::new(kind, says));
    }

    /// Adds a caveat of a simulated call. Of those that differ only in their pod, the first one stands for all.
    pub fn add_caveat(&mut self, caveat: &Caveat) {
        if caveat.shared_subject().is_none_or(|subject| self.subjects.insert(subject)) {
            self.add_if(caveat.can_hide_failure(), Gap::of_caveat(caveat));
        }
    }

    /// Returns the value of the key `gaps`.
    pub fn gaps(&self) -> Vec<Gap> {
        self.entries.iter().filter_map(|(_, gap)| gap.clone()).collect()
    }

    pub fn notes(&self) -> impl Iterator<Item = &Limitation> {
        self.entries.iter().filter(|(_, gap)| gap.is_none()).map(|(note, _)| note)
    }

    /// Returns the gaps and the notes in their order, for the keys `unknown` and `caveats`.
    pub fn limitations(&self) -> impl Iterator<Item = &Limitation> {
        self.entries.iter().map(|(limitation, _)| limitation)
    }

    pub fn conclude(&self, has_problems: bool) -> Conclusion {
        self.conclude_without(&[], has_problems)
    }

    /// Returns the status of a guard. The gaps of the kinds in `allowed` do not fail it, but they stay in the answer.
    pub fn judge(&self, allowed: &[GapKind], has_failed: bool) -> GuardStatus {
        GuardStatus { is_passed: matches!(self.conclude_without(allowed, has_failed), Conclusion::Clear(AllClear(()))) }
    }

    /// Like [`Self::judge`], for a command that is a guard only with `--fail-on`.
    pub fn judge_on_request(&self, fail_on: &[String], allowed: &[GapKind], has_failed: bool) -> GuardStatus {
        if fail_on.is_empty() { GuardStatus { is_passed: true } } else { self.judge(allowed, has_failed) }
    }

    fn conclude_without(&self, allowed: &[GapKind], has_problems: bool) -> Conclusion {
        let counts = |(Limitation { code, .. }, gap): &(Limitation, Option<Gap>)| {
            gap.is_some() && allowed.iter().all(|kind| kind.code() != code)
        };
        match () {
            () if has_problems => Conclusion::Problems,
            () if self.entries.iter().any(counts) => Conclusion::Incomplete,
            () => Conclusion::Clear(AllClear(())),
        }
    }
}

impl Extend<Gap> for Coverage {
    fn extend<I: IntoIterator<Item = Gap>>(&mut self, gaps: I) {
        gaps.into_iter().for_each(|gap| self.add(gap));
    }
}

impl Conclusion {
    /// Returns the value of the key `conclusion`.
    pub fn code(self) -> Code {
        Code::Borrowed(match self {
            Self::Clear(_) => "clear",
            Self::Problems => "problems",
            Self::Incomplete => "incomplete",
        })
    }
}

impl GuardStatus {
    pub const FAILED: Self = Self { is_passed: false };

    pub fn is_passed(self) -> bool {
        self.is_passed
    }

    /// Returns the status of a guard that passes only if both parts do.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self { is_passed: self.is_passed && other.is_passed }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concludes_all_clear_only_without_a_gap() {
        let mut coverage = Coverage::new(None);
        coverage.add_note(GapKind::Window, "a");
        assert!(matches!(coverage.conclude(false), Conclusion::Clear(_)) && coverage.judge(&[], false).is_passed());
        assert_eq!(coverage.conclude(true), Conclusion::Problems);
        coverage.extend([Gap::new(GapKind::Window, "a"), Gap::new(GapKind::Window, "a")]);
        coverage.add_note(GapKind::Window, "a");
        assert_eq!((coverage.gaps().len(), coverage.limitations().count()), (1, 1), "a gap replaces its note");
        assert_eq!(coverage.conclude(false), Conclusion::Incomplete);
        let passes = |allowed, has_failed| coverage.judge(&[allowed], has_failed).is_passed();
        assert_eq!(
            [passes(GapKind::Window, false), passes(GapKind::Window, true), passes(GapKind::Node, false)],
            [true, false, false]
        );
        assert!(!Coverage::new(Some(Gap::new(GapKind::NoEvidence, "b"))).judge(&[], false).is_passed());
    }
}
