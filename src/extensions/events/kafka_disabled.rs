//! Stands in for the `kafka` module in builds without librdkafka.

use std::sync::Arc;

use tidings_common::clock::{Clock, Uptime};
use tidings_config::EventForm;

use crate::log::Log;
use crate::{KafkaError, KafkaOptions, Metrics, ReadOptions, Source};

pub(crate) enum Forwarder {}

impl Forwarder {
    pub(crate) fn new(_: &KafkaOptions, _: EventForm, _: &Log) -> Result<Self, KafkaError> {
        Err(KafkaError::Unsupported)
    }

    pub(crate) fn step(&mut self, _: &Log, _: Uptime, _: &Metrics) -> u64 {
        match *self {}
    }
}

pub(crate) fn consume(_: &KafkaOptions, _: ReadOptions, _: Arc<dyn Clock>) -> Result<Box<dyn Source>, KafkaError> {
    Err(KafkaError::Unsupported)
}
