//! Chooses edits of each kind from a seed.

use std::collections::HashSet;
use std::fmt;

use clap::builder::PossibleValuesParser;
use tracer_generator::random::Random;

use crate::edit::{Edit, EditKind};
use crate::platform::Platform;
use crate::usage::Usage;
use crate::{breaking, harmless};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum EditLabel {
    Harmless,
    Breaking,
}

impl EditLabel {
    pub const ALL: [Self; 2] = [Self::Harmless, Self::Breaking];

    pub fn name(self) -> &'static str {
        match self {
            Self::Harmless => "harmless",
            Self::Breaking => "breaking",
        }
    }

    fn kinds(self) -> &'static [EditKind] {
        match self {
            Self::Harmless => harmless::KINDS,
            Self::Breaking => breaking::KINDS,
        }
    }
}

#[derive(PartialEq, Debug)]
pub struct LabelledEdit {
    pub label: EditLabel,
    pub kind: &'static str,
    pub edit: Edit,
}

impl fmt::Display for LabelledEdit {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}: {}", self.label.name(), self.kind, self.edit.subject)
    }
}

/// The flags that choose edits.
#[derive(clap::Args)]
pub struct SampleOptions {
    /// Choose the edits with this seed
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Make at most this many edits of each kind to each platform
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    pub per_kind: usize,
    /// Make only the edits with these labels or of these kinds, separated by commas [default: all]
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    #[arg(value_parser = PossibleValuesParser::new(EditLabel::ALL.map(EditLabel::name).into_iter().chain(list_kinds())))]
    pub only: Vec<String>,
}

pub fn list_kinds() -> impl Iterator<Item = &'static str> {
    EditLabel::ALL.into_iter().flat_map(EditLabel::kinds).map(|(name, _)| *name)
}

impl SampleOptions {
    /// Returns the edits. Each kind has its own random numbers, so that `only` repeats the edits of a whole run.
    pub fn choose_edits(&self, platform: &Platform) -> Vec<LabelledEdit> {
        let (usage, mut chosen) = (Usage::new(platform), Vec::new());
        for label in EditLabel::ALL {
            let is_wanted =
                |kind: &str| self.only.is_empty() || self.only.iter().any(|name| name == kind || name == label.name());
            for &(kind, list_edits) in label.kinds().iter().filter(|(kind, _)| is_wanted(kind)) {
                let (mut edits, mut known) = (list_edits(&usage), HashSet::new());
                edits.retain(|edit| known.insert(format!("{edit:?}")));
                Random::new(kind.bytes().fold(self.seed, |seed, byte| seed.rotate_left(7) ^ u64::from(byte)))
                    .shuffle(&mut edits);
                chosen.extend(edits.into_iter().take(self.per_kind).map(|edit| LabelledEdit { label, kind, edit }));
            }
        }
        chosen
    }
}
