//! The findings that make `impact` exit with 1.

use clap::ValueEnum;
use tracer_istio::impact::Effect;

/// A value of `--fail-on`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum FailingEffect {
    Breaks,
    Unknown,
    Decrypts,
    Diverts,
    Reroutes,
    Encrypts,
    Mends,
    Any,
}

/// The effects that fail the guard. A call that breaks always does.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FailOn(pub Vec<FailingEffect>);

impl Default for FailOn {
    fn default() -> Self {
        Self(vec![FailingEffect::Breaks, FailingEffect::Unknown])
    }
}

impl FailOn {
    pub(super) fn includes(&self, effect: Effect, is_diverted: bool) -> bool {
        let matches = |chosen: &FailingEffect| match chosen {
            FailingEffect::Breaks => false,
            FailingEffect::Unknown => effect == Effect::Unknown,
            FailingEffect::Decrypts => effect == Effect::Decrypts,
            FailingEffect::Diverts => is_diverted,
            FailingEffect::Reroutes => effect == Effect::Reroutes || is_diverted,
            FailingEffect::Encrypts => effect == Effect::Encrypts,
            FailingEffect::Mends => effect == Effect::Mends,
            FailingEffect::Any => effect != Effect::None,
        };
        effect == Effect::Breaks || self.0.iter().any(matches)
    }

    pub(super) fn includes_unknown(&self) -> bool {
        self.includes(Effect::Unknown, false)
    }
}
