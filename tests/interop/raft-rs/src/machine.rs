//! The replicated state machine: a hash chain over all applied entries, so that equal hashes mean
//! equal histories.

#[derive(Clone, Debug, Default)]
pub struct Machine {
    /// Last applied index.
    pub applied: u64,
    /// Hash of all entries up to `applied`.
    pub hash: u64,
    /// Index and hash after each entry since the last restart or snapshot, to compare members.
    pub trail: Vec<(u64, u64)>,
}

impl Machine {
    /// Applies one entry.
    ///
    /// # Panics
    /// If the entry does not follow the last one.
    pub fn apply(&mut self, index: u64, term: u64, data: &[u8]) {
        assert_eq!(index, self.applied + 1, "entries must be applied in order");
        self.applied = index;
        for number in [index, term] {
            self.mix(&number.to_be_bytes());
        }
        self.mix(data);
        self.trail.push((index, self.hash));
    }

    /// The initial state of a group that starts at `index`.
    #[must_use]
    pub fn at(index: u64) -> Self {
        Self { applied: index, ..Self::default() }
    }

    /// Encodes the state for a snapshot.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        [self.applied.to_be_bytes(), self.hash.to_be_bytes()].concat()
    }

    /// Replaces the state by that of a snapshot.
    ///
    /// # Panics
    /// If `bytes` were not produced by [`Machine::encode`].
    pub fn restore(&mut self, bytes: &[u8]) {
        let number = |at: usize| u64::from_be_bytes(bytes[at..at + 8].try_into().expect("8 bytes"));
        *self = Self { applied: number(0), hash: number(8), trail: vec![(number(0), number(8))] };
    }

    // FNV-1a; any hash that depends on the order would do.
    fn mix(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.hash = (self.hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
    }
}
