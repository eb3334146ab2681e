//! A client's message whose beginning was handled. The gateway never holds a long one as a whole.

use bytes::BytesMut;

/// The rest of such a message. It is passed on only if the beginning was.
#[derive(Debug, Default)]
pub(crate) struct PartialMessage {
    missing: usize,
    is_passed_on: bool,
}

impl PartialMessage {
    /// So many bytes are still to come. They are dropped, unless [`Self::pass_on`] follows.
    pub(crate) fn new(missing: usize) -> Self {
        Self { missing, is_passed_on: false }
    }

    pub(crate) fn pass_on(&mut self) {
        self.is_passed_on = true;
    }

    /// Drops the rest after all, because its server is lost.
    pub(crate) fn abandon(&mut self) {
        self.is_passed_on = false;
    }

    /// Whether the client's next byte begins a message.
    pub(crate) fn is_complete(&self) -> bool {
        self.missing == 0
    }

    /// Returns how many of the `available` bytes belong to the message.
    pub(crate) fn skip(&mut self, available: usize) -> usize {
        let taken = self.missing.min(available);
        self.missing -= taken;
        taken
    }

    /// The same, and adds those bytes to the server's output if it gets the message.
    pub(crate) fn take(&mut self, input: &[u8], out: &mut BytesMut) -> usize {
        let taken = self.skip(input.len());
        if self.is_passed_on {
            out.extend_from_slice(&input[..taken]);
        }
        taken
    }
}
