//! Deterministic mutations. Outside of libFuzzer, bolero only draws random bytes from an
//! unseeded generator, and those seldom get past a magic number.

/// Boundary values in binary and in text, and separators.
const TOKENS: &[&[u8]] = &[
    b"\0",
    b"\x01",
    b"\x7f",
    b"\x80",
    b"\xc0",
    b"\xff",
    b"\xff\xff\xff\xff",
    b"\xff\xff\xff\xff\xff\xff\xff\xff\x7f",
    b"0",
    b"9",
    b"-1",
    b"4294967296",
    b"9223372036854775807",
    b"\r",
    b"\n",
    b"\r\n",
    b" ",
    b"\"",
    b"\\",
    b"../",
    "\u{a0}".as_bytes(),
];
const MAX_EDITS: usize = 3;
const MAX_SPAN_BYTES: usize = 24;

/// SplitMix64. Unlike the generators of `rand`, its output never changes with an upgrade.
pub struct Random(u64);

impl Random {
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// `limit` must not be 0.
    pub fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((z ^ (z >> 31)) % limit as u64) as usize
    }

    pub fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())]
    }

    /// One of `seeds` with a few edits.
    pub fn mutation(&mut self, seeds: &[&[u8]]) -> Vec<u8> {
        let mut input = self.pick(seeds).to_vec();
        for _ in 0..=self.below(MAX_EDITS) {
            self.edit(&mut input, seeds);
        }
        input
    }

    fn edit(&mut self, input: &mut Vec<u8>, seeds: &[&[u8]]) {
        let at = self.below(input.len() + 1);
        let (removed, inserted) = match (self.below(12), input.get(at)) {
            (0 | 1, Some(byte)) => (1, vec![byte ^ (1 << self.below(8))]),
            (2, Some(byte)) => (1, vec![byte.wrapping_add_signed(self.pick(&[-1, 1]))]),
            (3, _) => (1, vec![self.below(256) as u8]),
            (4, _) => (1, Vec::new()),
            (5, _) => (self.pick(&[2, 4, MAX_SPAN_BYTES, input.len()]), Vec::new()),
            (kind, _) => {
                let bytes = if kind < 9 { self.pick(TOKENS) } else { self.span(seeds) };
                // Overwriting keeps the length fields of binary formats valid.
                (self.pick(&[0, bytes.len()]), bytes.to_vec())
            }
        };
        input.splice(at..input.len().min(at + removed), inserted);
    }

    fn span<'a>(&mut self, seeds: &[&'a [u8]]) -> &'a [u8] {
        let seed = self.pick(seeds);
        let rest = &seed[self.below(seed.len() + 1)..];
        &rest[..rest.len().min(1 + self.below(MAX_SPAN_BYTES))]
    }
}
