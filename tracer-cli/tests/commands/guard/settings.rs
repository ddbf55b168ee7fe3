//! Tests common settings of a mesh, and older releases of Istio.
