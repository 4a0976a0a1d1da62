//! Counts the messages in the body of a gRPC call. Each follows a prefix of five bytes: whether it is
//! compressed, and its length.

const PREFIX: usize = 5;

/// Follows a body whose pieces may end anywhere.
#[derive(Clone, Debug, Default)]
pub(crate) struct Messages {
    prefix: [u8; PREFIX],
    /// How many bytes of the prefix are there.
    known: usize,
    /// The bytes of the present message that are still to come.
    left: usize,
}

impl Messages {
    /// Whether the last piece has ended inside a message.
    pub fn is_inside(&self) -> bool {
        self.known > 0
    }

    /// Returns how many messages end in this piece.
    pub fn count(&mut self, mut piece: &[u8]) -> u64 {
        let mut ended = 0;
        loop {
            if self.known < PREFIX {
                let taken = piece.len().min(PREFIX - self.known);
                self.prefix[self.known..self.known + taken].copy_from_slice(&piece[..taken]);
                self.known += taken;
                piece = &piece[taken..];
                if self.known < PREFIX {
                    return ended;
                }
                let [_, length @ ..] = self.prefix;
                self.left = u32::from_be_bytes(length) as usize;
            }
            let taken = piece.len().min(self.left);
            self.left -= taken;
            piece = &piece[taken..];
            if self.left > 0 {
                return ended;
            }
            self.known = 0;
            ended += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_counted_wherever_the_pieces_end() {
        let body = [&[0, 0, 0, 0, 2, 7, 7][..], &[0; 5], &[1, 0, 0, 1, 0], &[7; 256]].concat();
        for length in 1..=body.len() {
            let mut messages = Messages::default();
            let counts = body.chunks(length).map(|piece| messages.count(piece));
            assert_eq!(counts.sum::<u64>(), 3, "pieces of {length} bytes");
        }
        let mut messages = Messages::default();
        assert_eq!(
            messages.count(&body[..body.len() - 1]),
            2,
            "the last one has not ended"
        );
    }
}
