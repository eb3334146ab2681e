//! A build without the feature `encryption` rejects encrypted objects. It never stores a plain
//! object in place of an encrypted one.

use std::io::{self, Read};

use crate::{Access, StoreError, Upload};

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
    _: &Access,
    place: String,
) -> Result<Box<dyn Read + Send>, StoreError> {
    Err(StoreError::NotBuilt { place, feature: "encryption" })
}
