//! A sample value of each RESP type, matching Redis's `DEBUG PROTOCOL`.

use super::{Protocol, Reply};

/// Writes the sample of the named type. Returns the error reply if the name is unknown or the protocol lacks the type.
#[expect(clippy::approx_constant, reason = "the double is Redis's, and not meant to be pi")]
pub(crate) fn write(name: &[u8], reply: &mut Reply<'_>) -> Result<(), &'static str> {
    match String::from_utf8_lossy(name).to_ascii_lowercase().as_str() {
        "string" => reply.bulk(b"Hello World"),
        "integer" => reply.integer(12_345),
        "double" => reply.double(3.141),
        "bignum" => reply.big_number("1234567999999999999999999999999999999"),
        "null" => reply.null(),
        "array" => {
            reply.array(3);
            (0..3).for_each(|number| reply.integer(number));
        }
        "set" => {
            reply.set(3);
            (0..3).for_each(|number| reply.integer(number));
        }
        "map" => {
            reply.map(3);
            for number in 0..3 {
                reply.integer(number);
                reply.boolean(number == 1);
            }
        }
        "attrib" => {
            if reply.attribute(1) {
                reply.bulk(b"key-popularity");
                reply.array(2);
                reply.bulk(b"key:123");
                reply.integer(90);
            }
            reply.bulk(b"Some real reply following the attribute");
        }
        "push" if reply.protocol() == Protocol::Resp2 => return Err("ERR RESP2 is not supported by this command"),
        "push" => {
            reply.push(2);
            reply.bulk(b"server-cpu-usage");
            reply.integer(42);
            // A push is not a reply, so the client still needs one.
            reply.bulk(b"Some real reply following the push reply");
        }
        "verbatim" => reply.verbatim("txt", b"This is a verbatim\nstring"),
        "true" => reply.boolean(true),
        "false" => reply.boolean(false),
        _ => {
            return Err("ERR Wrong protocol type name. Please use one of the following: \
                 string|integer|double|bignum|null|array|set|map|attrib|push|verbatim|true|false");
        }
    }
    Ok(())
}
