//! `math`, with chance from the call's seed and with functions that do not depend on the machine's C library.

use crate::script::vm::{Lua, Returned, Standard};
use crate::types::rng::Rng;

pub(super) fn open(lua: Lua<'_>) {
    let math = lua.open(Standard::Math);
    macro_rules! from_libm {
        ($($name:ident($($at:literal),+))*) => {
            &[$((stringify!($name), |lua| lua.return_number(libm::$name($(lua.number_argument($at)?),+)))),*]
        };
    }
    lua.define(math, from_libm!(sin(1) cos(1) tan(1) asin(1) acos(1) atan(1) atan2(1, 2)));
    lua.define(math, from_libm!(sinh(1) cosh(1) tanh(1) exp(1) log(1) log10(1) pow(1, 2)));
    lua.define(math, &[("random", random), ("randomseed", randomseed)]);
}

fn random(lua: Lua<'_>) -> Returned {
    let fraction = (lua.context().rng.borrow_mut().next_u64() >> 11) as f64 / (1u64 << 53) as f64;
    let (low, high) = match lua.top() {
        0 => return lua.return_number(fraction),
        1 => (1.0, lua.number_argument(1)?.trunc()),
        2 => (lua.number_argument(1)?.trunc(), lua.number_argument(2)?.trunc()),
        _ => return Err("wrong number of arguments".into()),
    };
    if low > high {
        return Err(lua.bad_argument(lua.top(), "interval is empty"));
    }
    lua.return_number((fraction * (high - low + 1.0)).floor() + low)
}

fn randomseed(lua: Lua<'_>) -> Returned {
    *lua.context().rng.borrow_mut() = Rng::new(lua.number_argument(1)? as i64 as u64);
    Ok(0)
}
