//! FNV-1a. Its results end up in names and rules, so they must be the same in every release.

use std::hash::Hasher;

pub fn hash64(bytes: impl AsRef<[u8]>) -> u64 {
    let mut hasher = ::fnv::FnvHasher::default();
    hasher.write(bytes.as_ref());
    hasher.finish()
}

pub fn hash32(bytes: impl AsRef<[u8]>) -> u32 {
    let mix = |hash: u32, byte: &u8| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
    bytes.as_ref().iter().fold(0x811c_9dc5, mix)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_published_test_vectors() {
        assert_eq!((hash32(""), hash64("")), (0x811c_9dc5, 0xcbf2_9ce4_8422_2325));
        assert_eq!((hash32("foobar"), hash64("foobar")), (0xbf9c_f968, 0x8594_4171_f739_67e8));
    }
}
