//! The flag with which a guard accepts gaps.

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use tracer_istio::gap::GapKind;

#[derive(Debug, Args)]
pub struct GapArgs {
    /// Do not fail because of gaps with these codes, separated by commas. The answer still lists them
    #[arg(long, value_name = "CODE", value_delimiter = ',', value_parser = gap_parser(), hide_possible_values = true)]
    pub allow_gaps: Vec<GapKind>,
}

fn gap_parser() -> impl TypedValueParser<Value = GapKind> {
    let codes = PossibleValuesParser::new(GapKind::ALL.iter().map(|kind| kind.code()));
    codes.try_map(|code| GapKind::from_code(&code).ok_or("unknown code"))
}
