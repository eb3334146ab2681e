//! A build without the feature `encryption` rejects encrypted objects. It never stores a plain
//! object in place of an encrypted one.

use std::io::{self, Read};
use std::sync::Arc;

use crate::{Access, Store, StoreError, Upload};

pub(super) enum Encrypting {}

impl Encrypting {
    pub(super) fn new(_: Box<dyn Upload>, _: &[String], place: String) -> Result<Self, StoreError> {
        Err(StoreError::NotBuilt { place, feature: "encryption" })
    }

    pub(super) fn write(&mut self, _: &[u8]) -> io::Result<usize> {
        match *self {}
    }

    pub(super) fn finish(self) -> io::Result<Box<dyn Upload>> {
        match self {}
    }
}

pub(super) fn decrypt(
    _: Box<dyn Read + Send>,
    (store, name): (&Arc<dyn Store>, &str),
    _: &Access,
    _: u64,
) -> Result<Box<dyn Read + Send>, StoreError> {
    let place = store.place(name);
    Err(StoreError::NotBuilt { place, feature: "encryption" })
}
