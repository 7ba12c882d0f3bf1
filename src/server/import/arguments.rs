//! Rewrites the commands that Redis replicates and logs, where the handlers here would read them differently.

use crate::types::number::parse_i64;

/// The command, whose name is in upper case, as it has the same effect here.
pub(in crate::server) fn normalize(args: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    match &args[0][..] {
        b"XADD" | b"XTRIM" => without_trim_limit(args),
        // Redis 8.8 accepts their options on either side of the fields, and keeps the client's order.
        b"HSETEX" => options_first(args, 2),
        b"HPEXPIREAT" => options_first(args, 1),
        _ => args,
    }
}

/// The source makes an approximate trim an exact one, and leaves its LIMIT in the command. That must not count again.
fn without_trim_limit(mut args: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    let mut at = 2;
    while let [option, value, ..] = args.get(at..).unwrap_or_default() {
        match &option.to_ascii_uppercase()[..] {
            b"LIMIT" => drop(args.drain(at..at + 2)),
            b"MAXLEN" | b"MINID" => at += 2 + usize::from(value == b"="),
            word @ (b"IDMP" | b"IDMPAUTO") => {
                // The source has decided whether this is a duplicate.
                args.insert(at, "REPLICATED".into());
                at += if word == b"IDMP" { 4 } else { 3 };
            }
            b"NOMKSTREAM" | b"KEEPREF" | b"DELREF" | b"ACKED" => at += 1,
            _ => break,
        }
    }
    args
}

/// Moves `FIELDS count …` to the end of a command that has `width` arguments for each field, and drops repeated options.
/// A malformed command is left to its handler.
fn options_first(mut args: Vec<Vec<u8>>, width: usize) -> Vec<Vec<u8>> {
    // After the key, only keywords and numbers can precede the block.
    let Some(start) = (2..args.len()).find(|&at| args[at].eq_ignore_ascii_case(b"FIELDS")) else { return args };
    let count = args.get(start + 1).and_then(|count| usize::try_from(parse_i64(count)?).ok());
    let end = count.and_then(|count| count.checked_mul(width)?.checked_add(start + 2));
    let Some(end) = end.filter(|&end| end <= args.len()) else { return args };
    let fields: Vec<_> = args.drain(start..end).collect();
    let mut options = args.split_off(2);
    options.dedup_by(|next, previous| next.eq_ignore_ascii_case(previous));
    args.extend(options.into_iter().chain(fields));
    args
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fields_move_behind_the_options() {
        for (width, sent, expected) in [
            (2, "HSETEX h FIELDS 1 a 1 PXAT 9 FXX", "HSETEX h PXAT 9 FXX FIELDS 1 a 1"),
            (2, "HSETEX FIELDS FNX fields 1 FIELDS PXAT KEEPTTL", "HSETEX FIELDS FNX KEEPTTL fields 1 FIELDS PXAT"),
            (1, "HPEXPIREAT h 9 NX FIELDS 2 NX NX nx", "HPEXPIREAT h 9 NX FIELDS 2 NX NX"),
            (1, "HPEXPIREAT h 9 FIELDS 3 a", "HPEXPIREAT h 9 FIELDS 3 a"),
        ] {
            let args = sent.split(' ').map(Vec::from).collect();
            assert_eq!(options_first(args, width).join(&b' '), expected.as_bytes(), "{sent}");
        }
    }
}
