//! A durable local spool and half messages for procession producers.
