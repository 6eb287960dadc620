//! The epoll backend, used where io_uring is forbidden or too old.

use std::io;
use std::os::fd::OwnedFd;

use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, recv, send};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};

use super::{CLOSED, Net, OnEvent, append, insert};

const TIMER: u64 = u64::MAX;

pub(super) struct Epoll {
    poll: OwnedFd,
    /// Needed because epoll's own timeout has millisecond resolution.
    timer: OwnedFd,
    timer_ns: u64,
    sockets: Vec<Option<Socket>>,
    free: Vec<usize>,
    events: Vec<Event>,
    buffer: Vec<u8>,
}

struct Socket {
    fd: OwnedFd,
    owner: usize,
    unsent: Vec<u8>,
    sent: usize,
    awaits_writable: bool,
}

impl Epoll {
    pub(super) fn new() -> io::Result<Epoll> {
        let poll = epoll::create(CreateFlags::CLOEXEC)?;
        let timer = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?;
        epoll::add(&poll, &timer, EventData::new_u64(TIMER), EventFlags::IN)?;
        let (events, buffer) = (Vec::with_capacity(1024), vec![0; 256 << 10]);
        let (sockets, free) = Default::default();
        Ok(Epoll { poll, timer, timer_ns: 0, sockets, free, events, buffer })
    }
}

impl Net for Epoll {
    fn open(&mut self, fd: OwnedFd, owner: usize) -> io::Result<usize> {
        let index = self.free.last().copied().unwrap_or(self.sockets.len());
        epoll::add(&self.poll, &fd, EventData::new_u64(index as u64), EventFlags::IN)?;
        let socket = Socket { fd, owner, unsent: Vec::new(), sent: 0, awaits_writable: false };
        Ok(insert(&mut self.sockets, &mut self.free, socket))
    }

    fn send(&mut self, index: usize, bytes: &mut Vec<u8>) -> io::Result<()> {
        let Some(socket) = &mut self.sockets[index] else { return Ok(()) };
        append(&mut socket.unsent, bytes);
        // A socket that has failed is readable, and `wait` reports it.
        socket.flush(&self.poll, index).map(drop)
    }

    fn close(&mut self, index: usize) {
        self.sockets[index] = None;
        self.free.push(index);
    }

    fn wait(&mut self, until_ns: u64, on_event: &mut OnEvent<'_>) -> io::Result<()> {
        if std::mem::replace(&mut self.timer_ns, until_ns) != until_ns {
            let (tv_sec, tv_nsec) = (until_ns / 1_000_000_000, until_ns % 1_000_000_000);
            let it_value = Timespec { tv_sec: tv_sec as i64, tv_nsec: tv_nsec.max(1) as i64 };
            let time = Itimerspec { it_interval: Timespec::default(), it_value };
            timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &time)?;
        }
        self.events.clear();
        match epoll::wait(&self.poll, spare_capacity(&mut self.events), None) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        for event in &self.events {
            let (index, flags) = (event.data.u64() as usize, event.flags);
            let Some(Some(socket)) = self.sockets.get_mut(index) else { continue };
            if flags != EventFlags::OUT {
                match recv(&socket.fd, &mut self.buffer[..], RecvFlags::empty()) {
                    Ok((0, _)) => on_event(socket.owner, Err(CLOSED)),
                    Ok((count, _)) => on_event(socket.owner, Ok(&self.buffer[..count])),
                    Err(Errno::AGAIN | Errno::INTR) => {}
                    Err(error) => on_event(socket.owner, Err(&error.to_string())),
                }
            }
            if flags.contains(EventFlags::OUT)
                && let Some(error) = socket.flush(&self.poll, index)?
            {
                on_event(socket.owner, Err(&error.to_string()));
            }
        }
        Ok(())
    }
}

impl Socket {
    /// Sends as much as the socket accepts. Returns its error, if any.
    fn flush(&mut self, poll: &OwnedFd, index: usize) -> io::Result<Option<Errno>> {
        match send(&self.fd, &self.unsent[self.sent..], SendFlags::NOSIGNAL) {
            Ok(count) => self.sent += count,
            Err(Errno::AGAIN | Errno::INTR) => {}
            Err(error) => return Ok(Some(error)),
        }
        if self.sent * 2 >= self.unsent.len() {
            self.unsent.drain(..std::mem::take(&mut self.sent));
        }
        let has_rest = !self.unsent.is_empty();
        if std::mem::replace(&mut self.awaits_writable, has_rest) != has_rest {
            let flags = if has_rest { EventFlags::IN | EventFlags::OUT } else { EventFlags::IN };
            epoll::modify(poll, &self.fd, EventData::new_u64(index as u64), flags)?;
        }
        Ok(None)
    }
}
