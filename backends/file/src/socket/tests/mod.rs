//! A primary and its clients, on real files and sockets.

mod address;
mod appends;
mod bad_clients;
mod child;
mod leases;
mod members;
mod offsets;
mod processes;
mod support;
