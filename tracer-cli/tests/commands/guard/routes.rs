//! Tests what routes and gateways do with a request.
