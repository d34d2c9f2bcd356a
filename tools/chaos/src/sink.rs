//! The place where effects go: one for all members of a topic, and it refuses those of an older epoch.
//!
//! Its clients send it lines of a history: `own` raises the epoch, `effect` asks for an effect. Each
//! is answered with the highest epoch that is known; an effect below it did not take place.

use std::collections::HashMap;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use async_trait::async_trait;
use procession_core::{Epoch, Error, Fence, Key};
use procession_ordercheck::{Applied, Event, Owner, Place, Recorder, parse};

use crate::merge::member_name;
use crate::worker::{Sink, fail};

/// The owners with the highest epochs, by subscription and partition.
pub(crate) type Fences = HashMap<(String, i64), Owner>;

/// Takes effects from now on, and writes them down in the order in which they take place.
pub(crate) fn serve(history: &Recorder, fences: Arc<Mutex<Fences>>) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    let history = history.clone();
    thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            let (fences, history) = (Arc::clone(&fences), history.clone());
            // It ends with its client.
            thread::spawn(move || attend(&client, &fences, &history));
        }
    });
    Ok(address)
}

fn attend(client: &TcpStream, fences: &Mutex<Fences>, history: &Recorder) -> io::Result<()> {
    client.set_nodelay(true)?;
    for line in BufReader::new(client).lines() {
        // What a killed client leaves behind may be half a line.
        let Ok((_, event)) = parse(0, &line?) else { return Ok(()) };
        let highest = {
            let mut fences = fences.lock().unwrap_or_else(PoisonError::into_inner);
            judge(&mut fences, event, history)
        };
        writeln!(&*client, "{highest}")?;
    }
    Ok(())
}

fn judge(fences: &mut Fences, event: Event, history: &Recorder) -> i64 {
    match event {
        Event::Own { sub, partition, owner } => {
            let highest = fences.entry((sub, partition)).or_insert_with(|| owner.clone());
            if highest.epoch < owner.epoch {
                *highest = owner;
            }
            highest.epoch
        }
        Event::Effect { place, seq, owner, .. } => {
            let highest =
                fences.get(&(place.sub.clone(), place.partition)).map_or(0, |it| it.epoch);
            let fenced = owner.epoch < highest;
            let result = if fenced { Applied::Fenced } else { Applied::Applied };
            history.write(&Event::Effect { place, seq, owner, result });
            highest
        }
        _ => 0,
    }
}

/// A member's way to the sink.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    line: Arc<Mutex<(Recorder, BufReader<TcpStream>)>>,
    member: String,
}

impl Client {
    pub(crate) fn connect(sink: SocketAddr, life: u64) -> io::Result<Self> {
        let stream = TcpStream::connect(sink)?;
        stream.set_nodelay(true)?;
        let asks = Recorder::to(stream.try_clone()?).unbuffered();
        let line = Arc::new(Mutex::new((asks, BufReader::new(stream))));
        Ok(Self { line, member: member_name(life) })
    }

    /// The highest epoch that the sink knows, now.
    fn ask(&self, event: &Event) -> i64 {
        let mut line = self.line.lock().unwrap_or_else(PoisonError::into_inner);
        let (asks, answers) = &mut *line;
        asks.write(event);
        let mut answer = String::new();
        let read = answers.read_line(&mut answer);
        match (read, answer.trim().parse()) {
            (Ok(_), Ok(highest)) => highest,
            _ => fail("the sink is gone"),
        }
    }

    fn owner(&self, epoch: i64) -> Owner {
        Owner { member: self.member.clone(), epoch }
    }
}

impl Sink for Client {
    fn apply(&self, place: Place, seq: Option<i64>, epoch: i64) -> Applied {
        let result = Applied::Applied;
        let highest = self.ask(&Event::Effect { place, seq, owner: self.owner(epoch), result });
        if epoch < highest { Applied::Fenced } else { Applied::Applied }
    }
}

#[async_trait]
impl Fence for Client {
    async fn raise(&self, key: &Key, epoch: Epoch) -> Result<Epoch, Error> {
        let (sub, partition) = (key.subscription.to_string(), i64::from(key.partition.get()));
        let owner = self.owner(epoch.get() as i64);
        let highest = self.ask(&Event::Own { sub, partition, owner });
        Ok(Epoch::new(highest as u64).unwrap_or(epoch))
    }
}
