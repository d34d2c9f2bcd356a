//! A primary and its clients, on real files and sockets.

mod address;
mod appends;
mod bad_clients;
mod offsets;
mod processes;
mod support;
