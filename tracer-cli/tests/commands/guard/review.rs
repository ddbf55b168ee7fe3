//! Tests what a reviewer sees: SARIF, and the summary of a long answer.
