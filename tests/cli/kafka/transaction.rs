//! Opens a Kafka transaction with plain requests, since this package has no transactional client.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use crate::kafka::variable;

/// An open transaction that has one record in partition 0 of a topic.
pub(crate) struct Transaction {
    /// The transactional id, producer id and epoch, with which its requests start.
    identity: Vec<u8>,
}

impl Transaction {
    pub(crate) fn open(topic: &str) -> Self {
        let name = [&u16::try_from(topic.len()).unwrap().to_be_bytes(), topic.as_bytes()].concat();
        let partition = [&int(1)[..], &name, &int(1), &int(0)].concat();
        // FindCoordinator, InitProducerId, AddPartitionsToTxn and Produce.
        request((10, 1), &[&name, &[1]], 4);
        let producer = request((22, 0), &[&name, &int(600_000)], 4)[6..16].to_vec();
        let identity = [&name[..], &producer].concat();
        request((24, 0), &[&identity, &partition], 4 + partition.len());
        // Attributes, last offset, two timestamps, producer, sequence, count, and the record `t` without a value.
        let record = [14, 0, 0, 0, 2, b't', 1, 0];
        let checked = [&[0, 16][..], &[0; 20], &producer, &int(0), &int(1), &record].concat();
        let batch = [&int(0)[..], &[2], &crc32c(&checked).to_be_bytes(), &checked].concat();
        let batch = [&[0; 8][..], &int(batch.len()), &batch].concat();
        let produce: [&[u8]; 6] =
            [&name, &[255, 255], &int(30_000), &partition, &int(batch.len()), &batch];
        request((0, 3), &produce, partition.len());
        Self { identity }
    }

    pub(crate) fn abort(self) {
        request((26, 0), &[&self.identity, &[0]], 4);
    }
}

fn int(number: usize) -> [u8; 4] {
    u32::try_from(number).unwrap().to_be_bytes()
}

fn crc32c(bytes: &[u8]) -> u32 {
    let step = |crc: u32, _| (crc >> 1) ^ (0x82f6_3b78 * (crc & 1));
    !bytes.iter().fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), step))
}

/// Tries the brokers in turn until the error code at `error_at` of the response is zero.
fn request((api, version): (u8, u8), body: &[&[u8]], error_at: usize) -> Vec<u8> {
    let frame = [&[0, api, 0, version, 0, 0, 0, 0, 0, 0][..], &body.concat()].concat();
    let (brokers, started) = (variable("PROCESSION_KAFKA"), Instant::now());
    loop {
        for broker in brokers.split(',') {
            let (mut stream, mut head) = (TcpStream::connect(broker).unwrap(), [0; 8]);
            stream.write_all(&[&int(frame.len())[..], &frame].concat()).unwrap();
            stream.read_exact(&mut head).unwrap();
            let mut response =
                vec![0; u32::from_be_bytes(*head.first_chunk().unwrap()) as usize - 4];
            stream.read_exact(&mut response).unwrap();
            if response[error_at..][..2] == [0, 0] {
                return response;
            }
            assert!(started.elapsed() < Duration::from_secs(60), "request {api}: {response:?}");
        }
        std::thread::park_timeout(Duration::from_millis(50));
    }
}
