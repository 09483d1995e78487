//! openraft's queues: tokio's, with boxed messages. tokio allocates room for 32 messages at a time
//! and keeps it, and a replica has four queues of messages of up to some hundred bytes.

use std::ops::RangeInclusive;

use futures::TryFutureExt as _;
use openraft_rt::{
    Mpsc, MpscReceiver, MpscSender, MpscWeakSender, OptionalSend, SendError, TryRecvError,
};
use tokio::sync::{Semaphore, mpsc};

pub struct BoxedMpsc;

pub struct Receiver<T>(mpsc::Receiver<Box<T>>);

/// A strong or a weak sender.
#[derive(Clone)]
pub struct Sender<S>(S);

impl Mpsc for BoxedMpsc {
    type Sender<T: OptionalSend> = Sender<mpsc::Sender<Box<T>>>;
    type Receiver<T: OptionalSend> = Receiver<T>;
    type WeakSender<T: OptionalSend> = Sender<mpsc::WeakSender<Box<T>>>;

    fn buffer_size_range() -> RangeInclusive<usize> {
        1..=Semaphore::MAX_PERMITS
    }

    fn channel<T: OptionalSend>(buffer: usize) -> (Self::Sender<T>, Receiver<T>) {
        let (sender, receiver) = mpsc::channel(buffer);
        (Sender(sender), Receiver(receiver))
    }
}

impl<T: OptionalSend> MpscSender<BoxedMpsc, T> for Sender<mpsc::Sender<Box<T>>> {
    fn send(&self, message: T) -> impl Future<Output = Result<(), SendError<T>>> + Send {
        self.0.send(Box::new(message)).map_err(|refused| SendError(*refused.0))
    }

    fn downgrade(&self) -> Sender<mpsc::WeakSender<Box<T>>> {
        Sender(self.0.downgrade())
    }
}

impl<T: OptionalSend> MpscWeakSender<BoxedMpsc, T> for Sender<mpsc::WeakSender<Box<T>>> {
    fn upgrade(&self) -> Option<Sender<mpsc::Sender<Box<T>>>> {
        self.0.upgrade().map(Sender)
    }
}

impl<T: OptionalSend> MpscReceiver<T> for Receiver<T> {
    async fn recv(&mut self) -> Option<T> {
        self.0.recv().await.map(|message| *message)
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        match self.0.try_recv() {
            Ok(message) => Ok(*message),
            Err(mpsc::error::TryRecvError::Empty) => Err(TryRecvError::Empty),
            Err(mpsc::error::TryRecvError::Disconnected) => Err(TryRecvError::Disconnected),
        }
    }
}
