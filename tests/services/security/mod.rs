//! TLS, authentication and roles on the client and admin ports of one real node.

mod connections;
mod node;
mod register_groups;
mod roles;
