//! The hash function of in-memory tables: XXH3 with a per-process secret.
//!
//! An attacker who knows the secret can craft colliding keys, which make a table take quadratic time. So the secret is
//! chosen at random, before the first shard opens or client connects. Nothing that is stored, sent, or compared between
//! replicas may depend on this hash, including iteration orders and cursors. The exception is a search's random sample.

use std::sync::OnceLock;

use twox_hash::XxHash3_64;

use crate::types::rng::Rng;

/// The length of XXH3's default secret.
const SECRET_BYTES: usize = 192;

static SECRET: OnceLock<[u8; SECRET_BYTES]> = OnceLock::new();

fn secret_of(seed: u64) -> [u8; SECRET_BYTES] {
    let mut secret = [0; SECRET_BYTES];
    let mut rng = Rng::new(seed);
    secret.as_chunks_mut().0.iter_mut().for_each(|part| *part = rng.next_u64().to_le_bytes());
    secret
}

/// Derives the secret from a random seed. Only the first call has an effect, and only before anything was hashed.
/// Without such a call, as in unit tests, the secret is fixed and publicly known.
pub(crate) fn draw_secret(seed: u64) {
    let _ = SECRET.set(secret_of(seed));
}

#[inline]
pub fn keyed_hash(name: &[u8]) -> u64 {
    let secret = SECRET.get_or_init(|| secret_of(0));
    XxHash3_64::oneshot_with_secret(secret, name).expect("the secret is long enough")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_made_to_collide_do_not() {
        // XXH3 XORs the first eight bytes with the secret and multiplies by the next eight. Here the XOR gives zero.
        let public_secret = 0xbe4b_a423_396c_feb8_u64;
        let names = (0..1_000_u64).map(|n| [&public_secret.to_le_bytes()[..], &n.to_le_bytes(), &[b'x'; 16]].concat());
        let (public, keyed): (BTreeSet<_>, BTreeSet<_>) =
            names.map(|name| (XxHash3_64::oneshot(&name), keyed_hash(&name))).unzip();
        assert_eq!((public.len(), keyed.len()), (1, 1_000));
    }

    #[test]
    fn another_seed_is_another_hash() {
        if crate::own_process::ran_in_own_process() {
            return;
        }
        draw_secret(17);
        let drawn = keyed_hash(b"name");
        assert_ne!(drawn, XxHash3_64::oneshot_with_secret(&secret_of(0), b"name").unwrap());
        draw_secret(18);
        assert_eq!(keyed_hash(b"name"), drawn, "tables are never without their hash");
    }
}
