//! Tests that all commands resolve a name alike, and the fixes that they print.
