//! Tests which changes fail `impact --base`, and which findings are errors.
